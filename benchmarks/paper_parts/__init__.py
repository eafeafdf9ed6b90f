"""Positive controls: for each part of each paper, generated data on which it must help."""
