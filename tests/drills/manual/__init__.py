"""Follows the manual of a release with the code of this clone."""
