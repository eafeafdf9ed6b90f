"""Compares the weights of the option pairs with those of a release."""
