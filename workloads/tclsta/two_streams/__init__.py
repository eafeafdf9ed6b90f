"""TCLSTA as published: two streams with attention, trained from random weights. Two other families build on it."""
