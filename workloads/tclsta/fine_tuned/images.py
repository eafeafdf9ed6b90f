"""Turns maps of change into the backbone's images, whose three colours are three successive intervals."""

from __future__ import annotations

import math
from typing import Final

import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor

from neuro_engine.kernels.choice import is_exporting
from workloads.readers.clips.changes import STEPS_PER_INTERVAL
from workloads.readers.videos import Bytes

_MAX_INPUT: Final = 3.9
"""The converted backbone takes standardised values up to 4."""
_CONTRAST_FLOOR: Final = 0.01
_PICTURE_SIDE: Final = 144
"""It is within the limit of a sample, even if it cannot be compressed."""
_TIME_WARP: Final = 0.3
_TIME_CUT: Final = 0.12
_SHEAR: Final = 0.15
_ZOOM: Final = 0.25
_PATCH_CONTRAST: Final = 1.0
_WEAK_CUT: Final = 0.08
_BAND_CHANCE: Final = 0.35
_BAND_SPEED: Final = 2.0
_BAND_REACH: Final = 0.3
_NEIGHBOUR_CHANCE: Final = 0.15
_NEIGHBOUR_DISTANCES: Final = (0.35, 0.6)
_ROOT_OFFSET: Final = 0.04
"""Keeps the root from magnifying faint noise."""
_SPECKLE: Final = 0.15


def compose_images(maps: Tensor, size: int) -> Tensor:
    """(B, intervals, size, size) from the bytes of a `ChangeReader` (B, steps, S, S)."""
    changes = (maps.float() / 255).square()
    changes = changes[:, 0::STEPS_PER_INTERVAL] + changes[:, 1::STEPS_PER_INTERVAL]
    return _standardise(F.interpolate(changes, size=(size, size), mode="bilinear"))


def compose_varied_images(maps: Tensor, size: int, rng: np.random.Generator) -> Tensor:
    """As `compose_images`, as if another person had moved before another background. Nothing is mirrored."""
    return vary_space(vary_time((maps.float() / 255).square(), rng), size, rng)


def make_moving_maps(images: Tensor, steps: int) -> Tensor:
    """Maps of change (B, steps, S, S) as if images (B, S, S, 3) moved sideways."""
    frames = torch.stack([images[..., 0].roll(step, 2) for step in range(steps + 1)], 1)
    return (255 * frames.float().diff(dim=1).abs()).sqrt()


def vary_time(changes: Tensor, rng: np.random.Generator) -> Tensor:
    """The first half of `compose_varied_images`: from the changes in steps to those in intervals."""
    return _warp_time(_hide_behind_band(changes, rng), rng)


def vary_space(changes: Tensor, size: int, rng: np.random.Generator) -> Tensor:
    """Its second half."""
    changes = _warp_space(changes, size, rng)
    changes = _add_neighbour(changes, rng)
    return _standardise(_vary_contrast(changes, rng))


def draw_images(images: Tensor) -> Bytes:
    """A clip's images (N, 3, S, S) in rows, in the order of reading, as one RGB picture."""
    columns = math.ceil(math.sqrt(len(images)))
    shown = F.interpolate(images - images.min(), _PICTURE_SIDE // columns, mode="bilinear")
    shown = F.pad(shown / shown.max().clamp_min(_CONTRAST_FLOOR), (0, 0, 0, 0, 0, 0, 0, -len(images) % columns))
    picture = torch.cat([torch.cat(list(row), 2) for row in shown.split(columns)], 1)
    return (255 * picture).byte().movedim(0, 2).contiguous().numpy()


def _standardise(changes: Tensor) -> Tensor:
    roots = (changes + _ROOT_OFFSET).sqrt()
    centred = roots - _average(roots)
    spread = _average(centred.square()).sqrt()
    return (centred / (spread + _CONTRAST_FLOOR)).clamp(-_MAX_INPUT, _MAX_INPUT)


def _average(images: Tensor) -> Tensor:
    """The mean of each clip. A graph sums in float64, because the long sums of ONNX Runtime drift in float32."""
    return (images.double() if is_exporting() else images).mean((1, 2, 3), keepdim=True).to(images.dtype)


def _draw(rng: np.random.Generator, *shape: int) -> Tensor:
    """Uniform numbers from -1 to 1."""
    return torch.from_numpy(2 * rng.random(shape, np.float32) - 1)


def _warp_time(changes: Tensor, rng: np.random.Generator) -> Tensor:
    """Sum the steps in intervals of uneven length, which may miss the start or the end."""
    clips, steps = changes.shape[:2]
    times = torch.linspace(0, 1, steps // STEPS_PER_INTERVAL + 1) ** (_TIME_WARP * _draw(rng, clips, 1)).exp()
    times = torch.lerp(_TIME_CUT * _draw(rng, clips, 1), 1 + _TIME_CUT * _draw(rng, clips, 1), times)
    amounts = changes.mean((2, 3))[:, None]
    lengths = amounts + amounts.mean(2, keepdim=True) + 1e-6  # what is hidden takes less time, as in a reader's steps
    lengths = lengths / lengths.sum(2, keepdim=True)
    shares = ((times[..., None] - lengths.cumsum(2)) / lengths + 1).clamp(0, 1).diff(dim=1)
    return (shares @ changes.flatten(2)).unflatten(2, changes.shape[2:])  # type: ignore[no-any-return]


def _warp_space(changes: Tensor, size: int, rng: np.random.Generator) -> Tensor:
    """Zoom, shear and shift each clip as a whole."""
    clips = len(changes)
    matrices = (torch.eye(2, 3) + _SHEAR * _draw(rng, clips, 2, 3)) * (_ZOOM * _draw(rng, clips, 1, 1)).exp()
    grid = F.affine_grid(matrices, [clips, 1, size, size], align_corners=False)
    return F.grid_sample(changes, grid, align_corners=False)


def _vary_contrast(changes: Tensor, rng: np.random.Generator) -> Tensor:
    """A background changes the contrast of what moves from place to place, and noise hides the weak changes."""
    clips, _, size, _ = changes.shape
    coarse, fine = (F.interpolate(_draw(rng, clips, 1, cells, cells), size, mode="bilinear") for cells in (5, 20))
    gains = (_PATCH_CONTRAST * _draw(rng, clips, 1, 1, 1) * (coarse + fine)).exp()
    visible = (changes * gains - _WEAK_CUT * _draw(rng, clips, 1, 1, 1).clamp_min(0)).clamp_min(0)
    speckles = (_draw(rng, *changes.shape) * _draw(rng, clips, 1, size, size)).clamp_min(0).square()
    return visible + _SPECKLE * _draw(rng, clips, 1, 1, 1).clamp_min(0) * speckles


def _hide_behind_band(changes: Tensor, rng: np.random.Generator) -> Tensor:
    """In some clips, a band crosses the square, and hides most changes: the trace of a passer-by who was removed."""
    clips, steps, side, _ = changes.shape
    times = torch.linspace(-1, 1, steps).view(-1, 1, 1)
    middles = _BAND_SPEED * _draw(rng, clips, 1, 1, 1) * (times - _draw(rng, clips, 1, 1, 1))
    band = ((torch.linspace(-1, 1, side) - middles).abs() < _BAND_REACH) & _choose(rng, clips, _BAND_CHANCE)
    gaps = F.interpolate(_draw(rng, clips, steps, 8, 16).clamp_min(0), side)
    return torch.where(band, changes * gaps, changes)


def _add_neighbour(changes: Tensor, rng: np.random.Generator) -> Tensor:
    """In some clips, a part of another clip reaches in from one side, backwards in time."""
    size = changes.shape[-1]
    shift = int(rng.choice((-1, 1)) * size * rng.uniform(*_NEIGHBOUR_DISTANCES))
    neighbours = F.pad(changes.roll(1, 0).flip(1), (shift, -shift))
    return changes.maximum(neighbours * _choose(rng, len(changes), _NEIGHBOUR_CHANCE))


def _choose(rng: np.random.Generator, clips: int, chance: float) -> Tensor:
    return torch.from_numpy(rng.random((clips, 1, 1, 1)) < chance)
