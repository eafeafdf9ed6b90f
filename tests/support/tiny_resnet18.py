"""A narrow ResNet-18 with timm's keys and random weights, so that quick runs and tests need no download."""

from __future__ import annotations

from pathlib import Path

import torch
from safetensors.torch import save_file

from neuro_engine.models.pretrained.layout import ResNetLayout
from neuro_engine.models.pretrained.relu_resnet import ReluResNet

WIDTH = 0.0625
"""The value of `workload.width` that fits it."""


def write_tiny_resnet18(folder: Path) -> Path:
    """Write the same file at each call. Returns its path."""
    channels, file = (4, 8, 16, 32), folder / "tiny-resnet18.safetensors"
    generator = torch.Generator().manual_seed(0)
    tensors = ReluResNet(ResNetLayout(channels[0], (2, 2, 2, 2), channels, channels, False), {}).state_dict()
    filters = {name: torch.randn(x.shape, generator=generator) / 10 for name, x in tensors.items() if x.dim() == 4}
    save_file(tensors | filters, file)
    return file
