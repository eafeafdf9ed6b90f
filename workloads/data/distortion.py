"""Augmentation that imitates another view of an object, and the normalisation that removes differences of light."""

from __future__ import annotations

import numpy as np
import torch
from torch import Tensor
from torch.nn import functional

from workloads.data.transforms import Pixels

_MAX_ANGLE_RAD = 0.2
_MAX_SHEAR = 0.1
_MAX_SHIFT = 0.08
"""As a fraction of the image's side."""
_MAX_LOG_ZOOM, _MAX_LOG_STRETCH = 0.13, 0.07
_MAX_LOG_BRIGHTNESS, _MAX_LOG_TINT = 0.6, 0.12
_LOG_SHADOW_STD = 0.25
_SHADOW_CELLS = 4
"""Rows and columns of the random map of light and shadow, before it is scaled to the image."""
_MAX_BLUR, _NEIGHBOURHOOD = 1.5 / 32, 3 / 32
"""Standard deviations of Gaussian windows, as fractions of the image's side."""
_MIN_BLUR_PX = 0.1
_MEAN_CONTRAST_SHARE, _MIN_CONTRAST = 0.3, 0.5
"""What is added to a pixel's contrast, so that the noise of plain regions stays small: a share of the image's mean
contrast, and grey levels."""


def distort(pixels: Pixels, rng: np.random.Generator, *, mirror: bool) -> Pixels:
    """Shift, rotate, zoom and blur each image (N, S, S, 3) at random, and change its light. `mirror` flips half."""
    images = torch.from_numpy(np.ascontiguousarray(pixels.transpose(0, 3, 1, 2))).float()
    images = _relight(_blur(warp(images, rng, mirror), rng), rng)
    return images.round_().clamp_(0, 255).byte().permute(0, 2, 3, 1).numpy()


def normalize_contrast(images: Tensor) -> Tensor:
    """Local contrast normalisation (Jarrett et al., ICCV 2009) of images (N, C, S, S) in grey levels.

    Each pixel loses the mean colour of its neighbourhood, and so the tint of the light. It is then divided by the
    contrast there, which the channels share.
    """
    size = images.shape[-1]
    window = _make_window(torch.tensor(_NEIGHBOURHOOD * size), size)
    details = images - window @ images @ window.T
    contrast = (window @ details.square().mean(1, keepdim=True) @ window.T).sqrt()
    floor = _MEAN_CONTRAST_SHARE * contrast.mean((2, 3), keepdim=True) + _MIN_CONTRAST
    return details * (1 + _MEAN_CONTRAST_SHARE) / (contrast + floor)


def warp(images: Tensor, rng: np.random.Generator, mirror: bool) -> Tensor:
    """Shift, rotate, shear and zoom each image (N, C, S, S) at random. `mirror` flips half."""
    limits = np.array([_MAX_ANGLE_RAD, _MAX_SHEAR, _MAX_LOG_ZOOM, _MAX_LOG_STRETCH])[:, None]
    angle, shear, zoom, stretch = rng.uniform(-limits, limits, (len(limits), len(images)))
    across, down = np.exp(zoom + stretch), np.exp(zoom - stretch)
    if mirror:
        across *= rng.choice((-1, 1), len(images))
    right, below = 2 * rng.uniform(-_MAX_SHIFT, _MAX_SHIFT, (2, len(images)))  # the grid goes from -1 to 1
    cos, sin = np.cos(angle), np.sin(angle)
    matrices = np.stack([cos * across, shear - sin * down, right, sin * across, cos * down, below], axis=1)
    grid = functional.affine_grid(_to_tensor(matrices).view(-1, 2, 3), list(images.shape), align_corners=False)
    return functional.grid_sample(images, grid, padding_mode="border", align_corners=False)


def warp_or_shift(images: Tensor, rng: np.random.Generator, mirror: bool) -> Tensor:
    """`warp` half of the images, and shift the others by whole pixels.

    Warping blurs. A network that has seen only warped images mistakes the fine textures of sharp ones.
    """
    size = images.shape[-1]
    margin = round(_MAX_SHIFT * size)
    varied = warp(images, rng, mirror)
    for index in np.flatnonzero(rng.random(len(images)) < 0.5).tolist():
        top, left = rng.integers(2 * margin + 1, size=2)
        shifted = functional.pad(images[index], (margin,) * 4, "reflect")[:, top : top + size, left : left + size]
        varied[index] = shifted.flip(2) if mirror and rng.random() < 0.5 else shifted
    return varied


def shift(images: Tensor, rng: np.random.Generator, mirror: bool) -> Tensor:
    """Shift each image (N, C, S, S) by whole pixels, up to a sixteenth of its side. `mirror` flips half."""
    size = images.shape[-1]
    margin = round(size / 16)
    padded = functional.pad(images, (margin,) * 4, "reflect")
    corners = rng.integers(2 * margin + 1, size=(len(images), 2)).tolist()
    shifted = torch.stack(
        [x[:, y : y + size, left : left + size] for x, (y, left) in zip(padded, corners, strict=True)]
    )
    if not mirror:
        return shifted
    return torch.where(torch.from_numpy(rng.random((len(images), 1, 1, 1)) < 0.5), shifted.flip(3), shifted)


def _blur(images: Tensor, rng: np.random.Generator) -> Tensor:
    """Rows and columns get different amounts, as from a moving camera. Most images get little."""
    count, size = len(images), images.shape[-1]
    std_px = _MAX_BLUR * size * rng.random((2, count, 1, 1, 1)) * rng.random((count, 1, 1, 1))
    down, across = _make_window(_to_tensor(std_px).clamp_min(_MIN_BLUR_PX), size)
    blurred: Tensor = down @ images @ across.mT
    return blurred


def _relight(images: Tensor, rng: np.random.Generator) -> Tensor:
    count = len(images)
    brightness = rng.uniform(-_MAX_LOG_BRIGHTNESS, _MAX_LOG_BRIGHTNESS, (count, 1, 1, 1))
    tint = rng.uniform(-_MAX_LOG_TINT, _MAX_LOG_TINT, (count, 3, 1, 1))
    cells = _to_tensor(rng.normal(0, _LOG_SHADOW_STD, (count, 1, _SHADOW_CELLS, _SHADOW_CELLS)))
    shadows = functional.interpolate(cells, size=images.shape[-1], mode="bilinear")
    return images * shadows.exp() * _to_tensor(np.exp(brightness + tint))


def _make_window(std_px: Tensor, size: int) -> Tensor:
    """Matrices (..., S, S) that apply a Gaussian filter along one axis. Each row adds up to 1, also at the border."""
    places = torch.arange(size, dtype=torch.float32)
    exponents = -(places[:, None] - places).square() / (2 * std_px.square())
    # Without the limit, far pixels get subnormal weights, which are slow to multiply
    return exponents.clamp_min(-40.0).softmax(-1)


def _to_tensor(values: np.ndarray) -> Tensor:
    return torch.from_numpy(values).float()
