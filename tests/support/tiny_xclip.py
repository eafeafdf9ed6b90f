"""A tiny X-CLIP with random weights, in the publisher's format."""

from __future__ import annotations

import math
from pathlib import Path

import torch
from safetensors.torch import save_file

from neuro_engine.models.pretrained.xclip.layout import SOURCE_PREFIX, TowerLayout

TINY_LAYOUT = TowerLayout(width=64, hidden=128, blocks=2)


def write_tiny_xclip(folder: Path, layout: TowerLayout = TINY_LAYOUT) -> Path:
    """Write the video tower into a folder, and return its file."""
    generator = torch.Generator().manual_seed(0)
    tensors = {}
    for name, shape in layout.list_source_tensors().items():
        noise = torch.randn(shape, generator=generator)
        if len(shape) > 1:
            tensors[SOURCE_PREFIX + name] = noise / math.sqrt(noise[0].numel())
        else:
            tensors[SOURCE_PREFIX + name] = 0.2 * noise + name.endswith("weight")
    save_file(tensors, path := folder / "tiny-xclip.safetensors")
    return path
