"""Rounds over slow and distant links."""
