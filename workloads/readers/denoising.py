"""Measures and removes the noise of a photo, without training.

Overlapping blocks are shrunk in their cosine transform (Yu and Sapiro 2011). The noise's power at each frequency is
that of the flattest blocks, so it may be coarse or coloured. It is taken to be the same all over the photo.

Text and fine textures have no flat block, and would pass for noise. Two signs tell them from it: noise is as strong
at the highest frequencies as at the others, and it leaves no line of a block even.
"""

from __future__ import annotations

import math

import numpy as np
from numpy.typing import NDArray
from scipy.fft import dct  # type: ignore[import-untyped]
from scipy.special import chdtri  # type: ignore[import-untyped]

from .images import Bytes, to_bytes

_Floats = NDArray[np.float32]
Spectrum = NDArray[np.float32]
"""The variance (C, 64) of noise at each frequency, for one channel or three."""
CLEARLY_NOISY = 10.0
"""In grey levels. Below this level, removing noise costs more texture than it gains."""
_SIDE, _STRIDE = 8, 2
_MARGIN = _SIDE - _STRIDE
_TILE = 256
_COSINES = dct(np.eye(_SIDE), axis=0, norm="ortho")
_FLAT_SHARE, _MIN_BLOCKS, _MOST_BLOCKS = 0.1, 16, 20_000
_MAX_CLIPPED_SHARE = 0.5
_THRESHOLD = 2.0
"""A coefficient of so many standard deviations of the noise is halved."""
_IS_HIGH_FREQUENCY = (np.arange(_SIDE)[:, None] + np.arange(_SIDE)).flatten() >= 10
_EVEN_SHARE = 0.05
_EVEN_VARIANCE = float(chdtri(_SIDE - 1, 1 - _EVEN_SHARE)) / (_SIDE - 1)
"""In white noise of variance 1, the share `_EVEN_SHARE` of the lines has less variance than this."""


def measure_noise(image: Bytes) -> float:
    """The standard deviation in grey levels of the white noise in an image (H, W) or (H, W, 3)."""
    blocks = _sample_blocks(_drop_equal_channels(image))
    return _estimate_level(blocks, _estimate_spectrum(blocks))


def prepare_input(image: Bytes, denoise: bool | None = None) -> Bytes:
    """The image (H, W) or (H, W, 3) as a network should get it. A grey image stays grey.

    Args:
        image: the user's image. It is not changed.
        denoise: None removes the noise if it is clear, and else returns `image`. True removes all that looks like
            noise, even if it is faint or coarse. False returns `image`.
    """
    if denoise is not None and not denoise:
        return image
    return remove_noise(image, judge_noise(_drop_equal_channels(image), denoise))


def judge_noise(image: Bytes, denoise: bool | None) -> Spectrum | None:
    """The noise to remove from an image (H, W, C). Unless `denoise` is True, only clear noise counts."""
    blocks = _sample_blocks(image)
    spectrum = _estimate_spectrum(blocks)
    if denoise:
        return spectrum
    level = _estimate_level(blocks, spectrum)
    return _limit_spectrum(spectrum, level) if level > CLEARLY_NOISY else None


def remove_noise(image: Bytes, spectrum: Spectrum | None) -> Bytes:
    """Remove noise of this spectrum, tile by tile. That of one channel needs a grey image. None returns `image`."""
    if spectrum is None:
        return image
    channels = np.atleast_3d(image)[..., : len(spectrum)]
    limits = _THRESHOLD**2 * spectrum
    height, width = channels.shape[:2]
    padding = [(_MARGIN, _MARGIN + side % _STRIDE) for side in (height, width)]
    padded, result = np.pad(channels, (*padding, (0, 0)), mode="symmetric"), np.empty_like(channels)
    for top in range(0, height, _TILE):
        for left in range(0, width, _TILE):
            tile = _shrink(padded[top : top + _TILE + 2 * _MARGIN, left : left + _TILE + 2 * _MARGIN], limits)
            result[top : top + _TILE, left : left + _TILE] = tile[: height - top, : width - left]
    return result[..., 0] if image.ndim == 2 else np.broadcast_to(result, image.shape).copy()


def _drop_equal_channels(image: Bytes) -> Bytes:
    """(H, W, 1) for a grey image, and else (H, W, 3)."""
    channels = np.atleast_3d(image)
    return channels[..., :1] if (channels == channels[..., :1]).all() else channels


def _build_transform(channels: int) -> _Floats:
    """The orthonormal matrix from a block's values (C, 8, 8) to the frequencies of its brightness and colours."""
    colours = dct(np.eye(channels), axis=0, norm="ortho")
    return np.asarray(np.kron(colours, np.kron(_COSINES, _COSINES)), np.float32)


def _sample_blocks(image: Bytes) -> _Floats:
    """Blocks (N, C, 8, 8) from all over an image (H, W, C). There are none if it has too few that can show noise."""
    height, width, channels = image.shape
    if min(height, width) < _SIDE:
        return np.zeros((0, channels, _SIDE, _SIDE), np.float32)
    stride = max(_STRIDE, math.ceil(math.sqrt(height * width / _MOST_BLOCKS)))
    windows = np.lib.stride_tricks.sliding_window_view(image, (_SIDE, _SIDE), (0, 1))[::stride, ::stride]
    blocks = windows.reshape(-1, channels, _SIDE, _SIDE).astype(np.float32)
    # A black frame or a white sky has lost its noise
    blocks = blocks[((blocks == 0) | (blocks == 255)).mean((1, 2, 3)) < _MAX_CLIPPED_SHARE]
    return np.asarray(blocks if len(blocks) >= _MIN_BLOCKS else blocks[:0])


def _estimate_spectrum(blocks: _Floats) -> _Floats:
    """The variance (C, 64) of each coefficient in the flattest blocks. It is 0 for a block's mean."""
    count, channels = blocks.shape[:2]
    if not count:
        return np.zeros((channels, _SIDE**2), np.float32)
    power = np.square(blocks.reshape(count, -1) @ _build_transform(channels).T).reshape(count, channels, -1)
    power[..., 0] = 0
    flattest = power.sum((1, 2)).argsort(kind="stable")[: max(_MIN_BLOCKS, round(_FLAT_SHARE * count))]
    return np.asarray(power[flattest].mean(0))


def _estimate_level(blocks: _Floats, spectrum: _Floats) -> float:
    """The image's content raises each of these estimates, so the lowest one is the best."""
    if not len(blocks):
        return 0.0
    of_lines = [np.quantile(blocks.var(axis, ddof=1), _EVEN_SHARE) / _EVEN_VARIANCE for axis in (2, 3)]
    return math.sqrt(min(map(float, (spectrum[:, _IS_HIGH_FREQUENCY].mean(), *of_lines))))


def _limit_spectrum(spectrum: _Floats, level: float) -> _Floats:
    """The part of a spectrum that noise of this level can explain. The brightness has what the colours leave of it."""
    total = len(spectrum) * level**2
    limits = np.full((len(spectrum), 1), total, np.float32)
    limits[0] = max(level**2, total - float(spectrum[1:, _IS_HIGH_FREQUENCY].mean(1).sum()))
    return np.minimum(spectrum, limits)


def _shrink(tile: Bytes, limits: _Floats) -> Bytes:
    """Denoise a tile (H, W, C), and cut off its margin. A coefficient whose square is its limit is halved."""
    height, width, channels = tile.shape
    transform = _build_transform(channels)
    blocks = np.lib.stride_tricks.sliding_window_view(tile, (_SIDE, _SIDE), (0, 1))[::_STRIDE, ::_STRIDE]
    rows, columns = blocks.shape[:2]
    coefficients = transform @ blocks.transpose(2, 3, 4, 0, 1).reshape(len(transform), -1).astype(np.float32)
    strength = np.square(np.square(coefficients))
    coefficients *= strength / np.maximum(strength + np.square(limits.reshape(-1, 1)), 1e-12)
    shrunk = (transform.T @ coefficients).reshape(channels, _SIDE, _SIDE, rows, columns)
    sums = np.zeros((channels, height, width), np.float32)
    for y, x in np.ndindex(_SIDE, _SIDE):
        sums[:, y : y + _STRIDE * rows : _STRIDE, x : x + _STRIDE * columns : _STRIDE] += shrunk[:, y, x]
    pixels = sums[:, _MARGIN:-_MARGIN, _MARGIN:-_MARGIN] / (_SIDE // _STRIDE) ** 2
    return to_bytes(pixels.transpose(1, 2, 0))
