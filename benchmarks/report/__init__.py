"""Writes the report, and the tables of the README and the manual, from the saved results. It measures nothing."""
