"""A training step of the main presets, compared with the ReLU network that a user would train in torch instead."""
