"""The readers of the video classifiers. Each turns a window of a video into one array."""
