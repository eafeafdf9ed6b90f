"""Exports a model to ONNX, with a folder in which it runs without NeuroFed.

`tracing` makes the graph of a classifier, and `classifier` finds its answers for the `samples`. `folder` writes the
export of any graph, after it has run it in a fresh process.
"""
