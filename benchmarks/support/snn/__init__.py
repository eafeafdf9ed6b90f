"""Spiking networks in NeuroFed, in plain torch and in two other libraries."""
