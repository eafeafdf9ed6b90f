"""Training with binary spikes, and whole runs, side by side with version 0.8."""
