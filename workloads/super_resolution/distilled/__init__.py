"""The students with single spikes, their diffusion teacher, and the losses of TAD-SR."""
