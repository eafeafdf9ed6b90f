"""How images (N, 3, S, S) look after a change. Before and after, each has mean 0 and standard deviation 1."""

from __future__ import annotations

import math

import numpy as np
import torch
from torch import Tensor
from torch.nn import functional as F

_TILT_RAD, _DISTANCE = math.radians(35), 1.15
_GLARE, _NOISE = 3.0, 0.5
"""Brightness that the glare adds at one edge and takes at the other, and the noise, in standard deviations."""


def tilt_camera(images: Tensor) -> Tensor:
    """The view of a camera that is tilted and farther away."""
    cos, sin = _DISTANCE * math.cos(_TILT_RAD), _DISTANCE * math.sin(_TILT_RAD)
    turn = torch.tensor([[cos, -sin, 0.0], [sin, cos, 0.0]]).expand(len(images), 2, 3)
    grid = F.affine_grid(turn, list(images.shape), align_corners=False)
    return _standardise(F.grid_sample(images, grid, padding_mode="border", align_corners=False))


def add_glare(images: Tensor, rng: np.random.Generator) -> Tensor:
    """The view with glare from the right, and the noise of a sensor in dim light."""
    noise = torch.from_numpy(rng.standard_normal(tuple(images.shape), np.float32))
    return _standardise(images + torch.linspace(-_GLARE, _GLARE, images.shape[-1]) + _NOISE * noise)


def _standardise(images: Tensor) -> Tensor:
    return F.layer_norm(images, images.shape[1:])
