"""Central training of teachers and upscalers."""
