"""The speed of predictions, compared with ONNX Runtime and OpenVINO."""
