"""The loss and the score of a sharp look. Both compare the strength of fine detail, wherever its pixels lie.

A loss on pixels alone prefers blur, because the exact place of a texture's grains cannot be known. Neither needs a
trained network.
"""

from __future__ import annotations

import math
from typing import Any

import numpy.typing as npt
import torch
import torch.nn.functional as F
from torch import Tensor

from workloads.readers.images import to_bytes
from workloads.super_resolution.photos.images import Image
from workloads.super_resolution.photos.latent import BLOCK, decode, to_pixels

_DETAIL_WEIGHT, _GRID_WEIGHT, _DOTS_WEIGHT = 3.0, 2.0, 0.5
_WINDOW_PIXELS = 8
_MIN_ENERGY = 1e-4
"""Keeps the root differentiable. It is the square of about one grey level."""
_GRID_BLOCKS, _DOTS_BLOCKS = 3, 6
_SCORED_REDUCTIONS = 1, 2, 4
_MIN_ERROR = 1e-10


def perceptual_loss(z: Tensor, target: Tensor) -> Tensor:
    """For patches in the latent: the mean absolute errors of their pixels, of their detail, and of regular patterns."""
    detail_error = F.l1_loss(measure_detail(decode(z)), measure_detail(decode(target)))
    error = z - target
    pattern_error = _GRID_WEIGHT * _extract_grid(error).abs().mean() + _DOTS_WEIGHT * _measure_dots(error)
    return error.abs().mean() + _DETAIL_WEIGHT * detail_error + pattern_error


def measure_detail(pixels: Tensor) -> Tensor:
    """The root mean square of the differences between neighbours in four directions, in overlapping windows."""
    rows, columns = pixels.shape[2] - 1, pixels.shape[3] - 1
    corner, right = pixels[..., :rows, :columns], pixels[..., :rows, 1:]
    below, diagonal = pixels[..., 1:, :columns], pixels[..., 1:, 1:]
    differences = torch.cat([right - corner, below - corner, diagonal - corner, below - right], dim=1)
    window = min(_WINDOW_PIXELS, rows, columns)
    return (F.avg_pool2d(differences.square(), window, max(1, window // 2)) + _MIN_ENERGY).sqrt()


def _extract_grid(error: Tensor) -> Tensor:
    """What repeats in all blocks of a window. The term on detail would otherwise be met by drawing a pattern."""
    window = min(_GRID_BLOCKS, *error.shape[2:])
    means: Tensor = F.avg_pool2d(error, window).unflatten(1, (3, BLOCK**2))
    return means - means.mean(2, keepdim=True)


def _measure_dots(error: Tensor) -> Tensor:
    """What repeats along a row or a column of blocks. Dots on both sides of an edge cancel in a square window."""
    rows, columns = (min(_DOTS_BLOCKS, side) for side in error.shape[2:])
    across = F.avg_pool2d(error, (1, columns), 1).unflatten(1, (3, BLOCK, BLOCK))
    down = F.avg_pool2d(error, (rows, 1), 1).unflatten(1, (3, BLOCK, BLOCK))
    in_rows: Tensor = (across - across.mean(3, keepdim=True)).abs().mean()
    in_columns: Tensor = (down - down.mean(2, keepdim=True)).abs().mean()
    return in_rows + in_columns


def measure_texture_db(image: npt.NDArray[Any], original: Image) -> float:
    """The texture score of an image (H, W, 3): its error of the logarithm of the detail, at three sizes, in -dB."""
    both = torch.cat([to_pixels(to_bytes(image)), to_pixels(original)])
    errors = []
    for reduction in _SCORED_REDUCTIONS:
        ours, theirs = measure_detail(F.avg_pool2d(both, reduction)).log()
        errors.append(float(F.mse_loss(ours, theirs)))
    return -10 * math.log10(max(sum(errors) / len(errors), _MIN_ERROR))
