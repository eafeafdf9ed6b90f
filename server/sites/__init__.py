"""Scores at each site: of stored models on request, and of a run's model at its end."""
