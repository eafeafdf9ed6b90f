"""Turns image, video and event files into the input of a network, for training, predictions and exports alike.

Each ONNX export has a copy of this package. So it imports no torch, its own modules only by relative names, and the
rest of NeuroFed only through `host`. It must not depend on its own name.
"""
