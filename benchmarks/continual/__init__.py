"""Continual learning: recovery after a change, predictions during training, and a continual run with restarts."""
