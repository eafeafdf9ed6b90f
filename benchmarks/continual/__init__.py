"""Continual learning: recovery after a change, predictions during training, and a standing run with restarts."""
