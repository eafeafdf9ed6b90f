"""Reads live cameras with PyAV, and makes files of what they show, so that a model reads them as it reads its data."""
