"""Central training of a teacher and of a spiking student on a folder of photos."""
