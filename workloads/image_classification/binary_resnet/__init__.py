"""The model family of the preset `resnet18`: a ResNet-18 with binary spikes, all of whose layers train."""
