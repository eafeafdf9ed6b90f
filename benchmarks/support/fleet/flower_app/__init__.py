"""A Flower app that only sends a model back and forth: the baseline of the round overhead, on Flower's own runtime."""
