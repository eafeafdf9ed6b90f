"""Whether a classifier finds rare classes by default."""
