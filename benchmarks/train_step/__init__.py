"""The benchmark `train_step` and its parts."""
