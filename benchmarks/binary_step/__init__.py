"""Training with binary spikes, side by side with SpikingJelly and with a hand-written loop."""
