"""Standing runs: when they train, which model is in use, and how the workers get it."""
