"""Scores at each site: whether they are right, what they cost, and how often a site is named wrongly."""
