"""Measures and removes the noise of a photo, without training.

Overlapping blocks are shrunk in their cosine transform (Yu and Sapiro 2011). The noise's power at each frequency is
that of the flattest blocks, so it may be coarse or coloured. It is taken to be the same all over the photo.
"""

from __future__ import annotations

import math

import numpy as np
import torch
from scipy.fft import dct  # type: ignore[import-untyped]
from torch import Tensor

from workloads.super_resolution.photos.images import Image
from workloads.super_resolution.photos.resize import to_bytes

CLEARLY_NOISY = 12.0
"""In grey levels. The shipped networks were trained on noise up to this level, and take more for detail."""
_SIDE, _STRIDE = 8, 2
_MARGIN = _SIDE - _STRIDE
_TILE = 256
_COSINES = torch.from_numpy(dct(np.eye(_SIDE), axis=0, norm="ortho")).float()
_FLAT_SHARE, _MIN_BLOCKS, _MOST_BLOCKS = 0.1, 16, 20_000
_MAX_CLIPPED_SHARE = 0.5
_THRESHOLD = 2.0
"""A coefficient of so many standard deviations of the noise is halved."""


def measure_noise(image: Image) -> float:
    """The standard deviation in grey levels of the white noise in an image (H, W) or (H, W, 3).

    It is a median over the frequencies, because the texture of a clean photo is strong only at the low ones.
    """
    power = _estimate_spectrum(_drop_equal_channels(image))
    return float(power.mean(0).median().sqrt())


def remove_noise(image: Image) -> Image:
    """The image (H, W) or (H, W, 3) with less noise. A grey image stays grey."""
    channels = _drop_equal_channels(image)
    limits = _THRESHOLD**2 * _estimate_spectrum(channels)
    height, width = channels.shape[:2]
    padding = [(_MARGIN, _MARGIN + side % _STRIDE) for side in (height, width)]
    padded, result = np.pad(channels, (*padding, (0, 0)), mode="symmetric"), np.empty_like(channels)
    for top in range(0, height, _TILE):
        for left in range(0, width, _TILE):
            tile = _shrink(padded[top : top + _TILE + 2 * _MARGIN, left : left + _TILE + 2 * _MARGIN], limits)
            result[top : top + _TILE, left : left + _TILE] = tile[: height - top, : width - left]
    return result[..., 0] if image.ndim == 2 else np.broadcast_to(result, image.shape).copy()


def _drop_equal_channels(image: Image) -> Image:
    """(H, W, 1) for a grey image, and else (H, W, 3)."""
    channels = np.atleast_3d(image)
    return channels[..., :1] if (channels == channels[..., :1]).all() else channels


def _build_transform(channels: int) -> Tensor:
    """The orthonormal matrix from a block's values (C, 8, 8) to the frequencies of its brightness and colours."""
    colours = torch.from_numpy(dct(np.eye(channels), axis=0, norm="ortho")).float()
    return torch.kron(colours.contiguous(), torch.kron(_COSINES.contiguous(), _COSINES.contiguous()))


def _estimate_spectrum(image: Image) -> Tensor:
    """The noise's variance (C, 64) in each coefficient. It is 0 for a block's mean, and for a tiny or plain image."""
    height, width, channels = image.shape
    if min(height, width) < _SIDE:
        return torch.zeros(channels, _SIDE**2)
    stride = max(_STRIDE, math.ceil(math.sqrt(height * width / _MOST_BLOCKS)))
    windows = np.lib.stride_tricks.sliding_window_view(image, (_SIDE, _SIDE), (0, 1))[::stride, ::stride]
    blocks = torch.from_numpy(windows.reshape(-1, channels, _SIDE**2).astype(np.float32))
    # A black frame or a white sky has lost its noise
    blocks = blocks[((blocks == 0) | (blocks == 255)).float().mean((1, 2)) < _MAX_CLIPPED_SHARE]
    if len(blocks) < _MIN_BLOCKS:
        return torch.zeros(channels, _SIDE**2)
    power = (blocks.flatten(1) @ _build_transform(channels).T).square().view_as(blocks)
    power[..., 0] = 0
    flattest = power.sum((1, 2)).argsort(stable=True)[: max(_MIN_BLOCKS, round(_FLAT_SHARE * len(power)))]
    return power[flattest].mean(0)


def _shrink(tile: Image, limits: Tensor) -> Image:
    """Denoise a tile (H, W, C), and cut off its margin. A coefficient whose square is its limit is halved."""
    channels = tile.shape[2]
    filters = _build_transform(channels).view(-1, channels, _SIDE, _SIDE)
    coefficients = torch.conv2d(torch.from_numpy(tile.astype(np.float32)).movedim(2, 0), filters, stride=_STRIDE)
    strength = coefficients.square().square()
    coefficients *= strength / (strength + limits.view(-1, 1, 1).square()).clamp_min(1e-12)
    pixels = torch.conv_transpose2d(coefficients, filters, stride=_STRIDE) / (_SIDE // _STRIDE) ** 2
    return to_bytes(pixels[:, _MARGIN:-_MARGIN, _MARGIN:-_MARGIN].movedim(0, 2).numpy())
