"""Draws a chip at work as SVG: `mesh`, `timeline` and `energy`. The page, the report and `profile` show these pictures.

A picture is drawn for a width in pixels. It takes its colours from the page around it, or else uses light ones.
"""
