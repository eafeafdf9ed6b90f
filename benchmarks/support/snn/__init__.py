"""Spiking networks in NeuroFed, in plain torch and in four other libraries."""
