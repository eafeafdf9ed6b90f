"""Parts of the benchmark of published protocols."""
