"""The weights of IMDN for benchmarks and tests."""

from __future__ import annotations

import math
from pathlib import Path

import torch
from safetensors.torch import save_file

from support.places import data_folder
from workloads.super_resolution.integer.conversion import iter_source_currents, list_source_shapes
from workloads.super_resolution.integer.imdn import build_block_means
from workloads.super_resolution.integer.source import load_tensors
from workloads.super_resolution.photos.latent import decode


def find_weights(folder: Path, *, quick: bool) -> Path:
    """The published file, or a tiny one that is written to the folder."""
    if quick:
        return write_tiny_imdn(folder / "tiny-imdn.safetensors")
    return (data_folder() / "sr" / "imdn" / "imdn_baseline.pth").resolve()


def write_tiny_imdn(path: Path) -> Path:
    """One block of eight channels. It repeats each pixel, and its random weights add a little to that."""
    generator = torch.Generator().manual_seed(0)
    weights = {}
    for key, shape in list_source_shapes(width=8, blocks=1).items():
        deviation = 1 / math.sqrt(math.prod(shape[1:])) if key.endswith("weight") else 0.01
        weights[key] = deviation * torch.randn(shape, generator=generator)
    weights["model.0.weight"][:3] = weights["model.1.sub.1.weight"][:3] = 0
    weights["model.0.weight"][:3, :, 1, 1] = torch.eye(3)
    weights["model.2.weight"] *= 0.05
    weights["model.2.weight"][:, :3, 1, 1] += build_block_means().flatten(1).T.sign()
    save_file(weights, path)
    return path


class SourceImdn(torch.nn.Module):
    """The network of a file, without spikes: pixels from 0 to 1 (B, 3, h, w) to (B, 3, 4 h, 4 w)."""

    def __init__(self, path: Path) -> None:
        super().__init__()
        self._weights = load_tensors(path.read_bytes(), path.name)

    def forward(self, image: torch.Tensor) -> torch.Tensor:
        """Enlarge images."""
        return decode(dict(iter_source_currents(self._weights, image))["exit"])
