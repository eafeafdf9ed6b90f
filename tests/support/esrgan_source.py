"""The weights of Real-ESRGAN for benchmarks and tests."""

from __future__ import annotations

import math
from pathlib import Path

import torch
from safetensors.torch import save_file

from support.places import data_folder
from workloads.super_resolution.esrgan.conversion import iter_source_outputs, list_source_shapes
from workloads.super_resolution.esrgan.source import average_files, read_files
from workloads.super_resolution.photos.latent import BLOCK, decode


def find_weights(folder: Path, *, quick: bool) -> Path:
    """The folder of the published files, or a tiny file that is written to `folder`."""
    if quick:
        return write_tiny_esrgan(folder / "tiny-esrgan.safetensors")
    return (data_folder() / "sr" / "realesrgan").resolve()


def write_tiny_esrgan(path: Path, seed: int = 0) -> Path:
    """Two layers of ten channels, whose slopes have both signs. Its random weights add a little to each pixel."""
    generator = torch.Generator().manual_seed(seed)
    weights = {}
    for key, shape in list_source_shapes(width=10, hidden=2).items():
        deviation = 1 / math.sqrt(math.prod(shape[1:])) if key.endswith("weight") else 0.01
        weights[key] = deviation * torch.randn(shape, generator=generator)
    weights["body.4.weight"] *= 0.05
    save_file(weights, path)
    return path


class SourceEsrgan(torch.nn.Module):
    """The network of a file or folder, without spikes: pixels from 0 to 1 (B, 3, h, w) to (B, 3, 4 h, 4 w)."""

    def __init__(self, path: Path) -> None:
        super().__init__()
        self._weights = average_files(read_files(path))

    def forward(self, image: torch.Tensor) -> torch.Tensor:
        """Enlarge images."""
        added = image
        for added in iter_source_outputs(self._weights, image):  # noqa: B007 (only the last one is kept)
            pass
        return decode(added + image.repeat_interleave(BLOCK**2, 1))
