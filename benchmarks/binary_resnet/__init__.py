"""The benchmarks of the preset `resnet18`."""
