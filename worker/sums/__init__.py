"""Chooses and remembers the examples whose feature statistics a head refit adds up."""
