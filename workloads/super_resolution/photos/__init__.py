"""Sources of training images, and how their low-resolution versions are made."""
