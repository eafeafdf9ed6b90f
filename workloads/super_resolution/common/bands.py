"""Measures the finest detail of an image, which tells a network how it was degraded.

JPEG and blur empty the highest bands of frequencies, and noise fills them. Spikes are too coarse to measure that.
"""

from __future__ import annotations

import functools

import torch
import torch.nn.functional as F
from torch import Tensor

from neuro_engine.device import build_like
from workloads.super_resolution.photos.latent import BLOCK, local_mean

BANDS = 4
"""Number of bands: luma along the diagonals, luma along the axes, and the same two of chroma."""
ENERGY_FLOOR = 1e-7
"""Added to the energy before the logarithm. Rounding to 8 bits leaves about as much."""
WINDOW = 9
"""Side of the window over which the logarithm is averaged, in blocks."""
_USUAL_LEVELS = -12.3, -8.7, -14.5, -12.5
"""Mean of each band's logarithm in photos."""
_MIXING = (4.0, -4.0, 0.0, 0.0), (0.0, 1.5, 0.0, 0.0), (0.0, -0.5, 2.5, 0.0), (0.0, -1.5, 0.0, 3.0)
"""Takes out the contrast, which all bands share. The results deviate by about 3, so that a network learns to use them
quickly beside its many other inputs."""


@functools.cache
def build_band_filters() -> Tensor:
    """Filters (4 `BANDS`, 3, 5, 5) on RGB. The energy of a band is the mean square of the results of four of them."""
    high, all_pass = torch.tensor([[1.0, -4.0, 6.0, -4.0, 1.0], [0.0, 0.0, 16.0, 0.0, 0.0]]) / 16
    diagonals = [high.outer(high)] * 2
    axes = [all_pass.outer(high), high.outer(all_pass)]
    luma, blue, red = torch.tensor([[0.299, 0.587, 0.114], [-0.169, -0.331, 0.5], [0.5, -0.419, -0.081]])
    bands = [(colours, kernels) for colours in ((luma, luma), (blue, red)) for kernels in (diagonals, axes)]
    return torch.stack([c[:, None, None] * kernel for colours, kernels in bands for c in colours for kernel in kernels])


def build_mixing_weight() -> Tensor:
    """The weights of the 1x1 convolution that makes a network's inputs from the logarithms."""
    return torch.tensor(_MIXING)[..., None, None]


def build_mixing_bias() -> Tensor:
    """The bias of that convolution."""
    return -torch.tensor(_MIXING) @ torch.tensor(_USUAL_LEVELS)


def measure_bands(y: Tensor) -> Tensor:
    """Mixed logarithms of the energies around each block of the latent (B, 48, h, w), (B, `BANDS`, h, w)."""
    return measure_pixel_bands(y.unflatten(1, (3, BLOCK**2)).mean(2))


def measure_pixel_bands(image: Tensor) -> Tensor:
    """The same around each pixel of an image (B, 3, h, w) from -1 to 1."""
    colours = F.pad(image, (2, 2, 2, 2), mode="replicate")
    squares = F.conv2d(colours, build_like(image, build_band_filters)).square().unflatten(1, (BANDS, -1)).unbind(2)
    energy = functools.reduce(torch.add, squares) / len(squares)  # `mean` is slow along so short an axis
    levels = (local_mean(energy) + ENERGY_FLOOR).log()
    levels = local_mean(local_mean(levels, 1, WINDOW), WINDOW, 1)
    return F.conv2d(levels, build_like(image, build_mixing_weight), build_like(image, build_mixing_bias))
