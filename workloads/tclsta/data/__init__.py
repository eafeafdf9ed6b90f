"""Where the examples of all families come from: generated clips, published data sets and private files."""
