"""Applies an exported graph to files with ONNX Runtime. An export's `predict.py` is its command."""
