"""Files that an export gets beside the readers. NeuroFed itself does not import them."""
