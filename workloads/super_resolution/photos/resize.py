"""Bicubic resizing as in MATLAB's `imresize`, which the figures in the literature are based on.

Pixels are squares, and both grids have the same centre. If an image is made smaller, the kernel is widened by the
factor, to remove frequencies that the smaller grid cannot represent. Beyond its border the image is mirrored, including
the border pixels.
"""

from __future__ import annotations

import functools
import math
from typing import Any

import numpy as np
import numpy.typing as npt
import torch

from workloads.data.resampling import keys_cubic
from workloads.readers.images import to_bytes

Image = npt.NDArray[Any]
_Float = npt.NDArray[np.float64]
_KERNEL_RADIUS = 2.0  # of Keys' kernel, in pixels
_BAND_PIXELS = 32


def resize(image: Image, height: int, width: int) -> _Float:
    """Resize an image. Nothing is rounded or clipped.

    Args:
        image: (H, W) or (H, W, C), of any number type.
        height: number of rows of the result.
        width: number of columns of the result.

    Returns:
        (height, width) or (height, width, C), float64.
    """
    planes = np.moveaxis(np.atleast_3d(image), 2, 0).astype(np.float64, order="C")
    tall = np.empty((len(planes), height, image.shape[1]))
    for made, read, weights in _build_bands(image.shape[0], height):
        np.matmul(weights, planes[:, read], out=tall[:, made])
    resized = np.empty((len(planes), height, width))
    for made, read, weights in _build_bands(image.shape[1], width):
        np.matmul(tall[..., read], weights.T, out=resized[..., made])
    result: _Float = np.stack(list(resized), axis=-1) if image.ndim == 3 else resized[0]
    return result


def shrink(image: npt.NDArray[np.uint8], factor: int) -> npt.NDArray[np.uint8]:
    """Reduce the height and width of an 8-bit image by `factor`, rounded as in the literature."""
    return to_bytes(resize(image, image.shape[0] // factor, image.shape[1] // factor))


def enlarge(image: Image, factor: int) -> _Float:
    """Enlarge the height and width of an image by `factor`. The result is neither rounded nor clipped."""
    return resize(image, image.shape[0] * factor, image.shape[1] * factor)


@functools.lru_cache(maxsize=64)
def _build_bands(length: int, new_length: int) -> list[tuple[slice, slice, _Float]]:
    """The blocks along the diagonal of an axis's resizing matrix, with their rows and columns. The rest is 0."""
    scale = new_length / length
    shrunk = min(scale, 1.0)
    centres = (np.arange(new_length) + 0.5) / scale - 0.5
    reach = math.ceil(_KERNEL_RADIUS / shrunk) + 1
    taps = np.floor(centres).astype(np.int64)[:, None] + np.arange(-reach + 1, reach + 1)
    weights = keys_cubic(torch.from_numpy((centres[:, None] - taps) * shrunk)).numpy()
    weights /= weights.sum(axis=1, keepdims=True)
    mirrored = taps % (2 * length)
    mirrored = np.minimum(mirrored, 2 * length - 1 - mirrored)
    bands = []
    rows = math.ceil(_BAND_PIXELS * scale)
    for made in (slice(start, start + rows) for start in range(0, new_length, rows)):
        columns = mirrored[made]
        read = slice(columns.min(), columns.max() + 1)
        matrix = np.zeros((len(columns), read.stop - read.start))
        np.add.at(matrix, (np.arange(len(columns))[:, None], columns - read.start), weights[made])
        bands.append((made, read, matrix))
    return bands
