"""Exports a model to ONNX, with a folder in which it runs without NeuroFed.

`tracing` makes the graph of a classifier, and `classifier` finds its answers for the `samples`. `folder` writes the
export of any graph, after it has run it in a fresh process.

A graph cannot track a camera's shake or compute an optical flow, and simplified steps would change many answers. So an
export has a copy of `workloads.readers`, the code that has read the files in training, in which only `host.py` is
replaced. That code must therefore run on Python 3.10. Images are the exception: `scaling` puts their steps into the
graph.
"""
