"""Parts of the benchmark of the preset `pretrained`."""
