"""The presets `resnet18` and `resnet18-counts`: a ResNet-18 with binary or integer spikes, whose layers all train."""
