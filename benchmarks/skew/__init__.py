"""Accuracy when the workers have different classes."""
