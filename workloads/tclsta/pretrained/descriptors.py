"""What `features=fine` makes of a clip's histograms (T, C, H, W) of flow, of its boundaries and of the frames' edges.

Most actions look the same in a mirror. So the summaries are split into what a mirror keeps, which is as good as
training on the mirrored clips too, and what it reverses. The latter has its own head, which the fusion only trusts if
the classes are such as "left" and "right".
"""

from __future__ import annotations

import math
from typing import Final

import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor

from neuro_engine.kernels.choice import is_exporting
from workloads.readers.clips.motion import DIRECTIONS, FINE_HISTOGRAM_SHAPE

MAX_CONTRAST: Final = 6.0
"""Where the results of `normalise` are cut off when they are stored. Their root mean square is nearly 1."""
_CHANNELS, _GRID_CELLS = FINE_HISTOGRAM_SHAPE[0], 4
GRID_SIZE: Final = _CHANNELS * _GRID_CELLS**2
MOMENTS_SIZE: Final = _CHANNELS * (_CHANNELS + 3) // 2
_NOISE, _MIN_WEIGHT = 2e-3, 1e-3
_GRID_RANGE, _SIGNED_RANGE = 4.0, 6.0
_TURNED, _REFLECTED = ((start - torch.arange(DIRECTIONS)) % DIRECTIONS for start in (DIRECTIONS // 2, 0))
_MIRRORED_CHANNELS = torch.cat([n * DIRECTIONS + order for n, order in enumerate(2 * (_TURNED, _REFLECTED))])
_UPPER_ROWS, _UPPER_COLUMNS = torch.triu_indices(_CHANNELS, _CHANNELS)
_LOG_ZOOMS, _MAX_LOG_STRETCH, _MAX_SHIFT = (-0.3, 0.2), 0.15, 0.2


def normalise(histograms: Tensor) -> Tensor:
    """Give each kind of histogram the same contrast in each frame, so that speed and light matter little."""
    lengths: Tensor = histograms.square().unflatten(-3, (-1, DIRECTIONS))
    return (lengths / (lengths.mean((-3, -2, -1), keepdim=True) + _NOISE)).flatten(-4, -3).sqrt()


def average_cells(maps: Tensor, side: int) -> Tensor:
    """`adaptive_avg_pool2d` of square maps. A graph has two products instead, because ONNX lacks that operator."""
    if not is_exporting():
        return F.adaptive_avg_pool2d(maps, side)
    length = int(maps.shape[-1])
    shares = np.zeros((side, length), np.float32)
    for cell in range(side):
        start, end = cell * length // side, math.ceil((cell + 1) * length / side)
        shares[cell, start:end] = 1 / (end - start)
    return torch.from_numpy(shares) @ maps @ torch.from_numpy(shares).T


def mirror(maps: Tensor) -> Tensor:
    """The maps (..., C, H, W) of the mirrored clip."""
    return maps.index_select(-3, _MIRRORED_CHANNELS).flip(-1)


def summarise_grid(maps: Tensor) -> tuple[Tensor, Tensor]:
    """In coarse cells, the size of the maps and of their changes: what a mirror keeps, and what it reverses."""
    cells = average_cells(maps.square(), _GRID_CELLS).sqrt()
    sizes = torch.stack([part.square().mean(0).sqrt() for part in (cells, cells[1:] - cells[:-1])])
    left, right = (part[..., : _GRID_CELLS // 2].flatten() for part in (sizes, mirror(sizes)))
    return (left + right) / (2 * _GRID_RANGE), 0.5 + (left - right) / _SIGNED_RANGE


def summarise_moments(maps: Tensor) -> Tensor:
    """Which edges and movements occur together, anywhere: the channels' mean and covariance, weighted by the flow."""
    weights = maps[:, :DIRECTIONS].mean(1).flatten()
    weights = weights / (len(weights) * weights.mean().clamp_min(_MIN_WEIGHT))
    places = maps.transpose(0, 1).flatten(1)
    mean = places @ weights
    covariance = (places - mean[:, None]) * weights @ (places - mean[:, None]).T
    roots = covariance.sign() * covariance.abs().sqrt()
    order = _MIRRORED_CHANNELS
    rows, columns = _UPPER_ROWS, _UPPER_COLUMNS
    both = torch.cat([(roots + roots[order][:, order])[rows, columns], mean + mean[order]])
    return 0.5 + both / (2 * _SIGNED_RANGE)


def vary(maps: Tensor, rng: np.random.Generator, *, mirrors: bool) -> Tensor:
    """Zoom, stretch and shift the maps (B, T, C, H, W) of each clip at random. `mirrors` also flips half of them."""
    count = len(maps)
    matrices = np.zeros((len(maps), 2, 3), np.float32)
    zoom = rng.uniform(*_LOG_ZOOMS, count)
    stretch = rng.uniform(-_MAX_LOG_STRETCH, _MAX_LOG_STRETCH, count)
    matrices[:, 0, 0], matrices[:, 1, 1] = np.exp(zoom + stretch), np.exp(zoom)
    matrices[:, :, 2] = rng.uniform(-_MAX_SHIFT, _MAX_SHIFT, (count, 2))
    flips = mirrors & (rng.random(count) < 0.5)
    images = torch.stack([mirror(clip) if flip else clip for clip, flip in zip(maps, flips, strict=True)]).flatten(1, 2)
    grid = F.affine_grid(torch.from_numpy(matrices), list(images.shape), align_corners=False)
    return F.grid_sample(images, grid, padding_mode="border", align_corners=False).view_as(maps)
