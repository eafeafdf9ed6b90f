"""The steps around a network that enlarges RGB images: noise removal, tiles, grey images and alpha."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import numpy as np
from numpy.typing import NDArray
from PIL import Image as Pillow

from . import transparency
from .denoising import prepare_input
from .images import Bytes, to_bytes

Tile = tuple[int, int, NDArray[Any]]
"""The first row and column of a part of the result, and its pixels (H, W, 3), where white is 255."""
EnlargePass = Callable[[Bytes, int, int], Iterable[Tile]]
"""Enlarges an image (h, w, 3). It also gets the number of this pass, from 0, and the number of all passes."""


def enlarge_pixels(
    colour: Bytes, alpha: Bytes | None, factor: int, enlarge: EnlargePass, denoise: bool | None = None
) -> Pillow.Image:
    """Enlarge grey (H, W) or RGB, with its alpha. A grey image stays grey. `denoise` is as in `prepare_input`."""
    prepared = prepare_input(colour, denoise)
    if alpha is None:
        return _enlarge_channels(prepared, factor, enlarge)
    if prepared is not colour:
        prepared[alpha == 0] = colour[alpha == 0]
    if alpha.min() == alpha.max():
        result = _enlarge_channels(prepared, factor, enlarge)
        result.putalpha(int(alpha[0, 0]))
        return result
    result = _enlarge_channels(transparency.fill_outline_band(prepared, alpha), factor, enlarge, 0, 2)
    result_alpha = _enlarge_channels(alpha, factor, enlarge, 1, 2)  # the shape of a logo is all in its alpha
    transparency.restore_flat_alpha(result_alpha, alpha)
    transparency.restore_outline_band(result, result_alpha, prepared, alpha)
    result.putalpha(result_alpha)
    return result


def enlarge_frame(low: Bytes, factor: int, iter_parts: Callable[[Bytes], Iterable[Tile]]) -> Bytes:
    """Enlarge an RGB frame of a video to the pixels that it would get as an image without noise."""
    result = np.empty((factor * low.shape[0], factor * low.shape[1], 3), np.uint8)
    for top, left, levels in _iter_levels(low, iter_parts(low)):
        result[top : top + levels.shape[0], left : left + levels.shape[1]] = np.atleast_3d(levels)
    return result


def _enlarge_channels(low: Bytes, factor: int, enlarge: EnlargePass, number: int = 0, passes: int = 1) -> Pillow.Image:
    """Grey (H, W) or RGB."""
    rgb = low[..., None].repeat(3, axis=2) if low.ndim == 2 else low
    result = Pillow.new("L" if low.ndim == 2 else "RGB", (factor * low.shape[1], factor * low.shape[0]))
    for top, left, levels in _iter_levels(rgb, enlarge(rgb, number, passes)):
        result.paste(Pillow.fromarray(levels), (left, top))
        del levels
    return result


def _iter_levels(rgb: Bytes, tiles: Iterable[Tile]) -> Iterator[Tile]:
    """An image's tiles in 8 bits. Those of a grey one have no colours, because the network would tint them."""
    is_grey = np.array_equal(rgb[..., 0], rgb[..., 1]) and np.array_equal(rgb[..., 0], rgb[..., 2])
    for top, left, pixels in tiles:
        # An exported graph clips each colour, so the mean of a grey image must come after that
        yield top, left, to_bytes(pixels.clip(0, 255).mean(axis=2) if is_grey else pixels)
        del pixels


def iter_tiles(
    low: Bytes,
    factor: int,
    tile: int,
    margin: int,
    enlarge: Callable[[slice, slice], NDArray[Any]],
    progress: Callable[[int, int], None] = lambda done, total: None,
) -> Iterator[Tile]:
    """The result in parts that do not overlap.

    `enlarge` gets the rows and columns of each tile with its margin. They may end beyond the image.
    """
    height, width = low.shape[:2]
    corners = list(itertools.product(range(0, height, tile), range(0, width, tile)))
    for done, (top, left) in enumerate(corners, start=1):
        rows, columns = (slice(max(0, start - margin), start + tile + margin) for start in (top, left))
        inner = enlarge(rows, columns)[factor * (top - rows.start) :, factor * (left - columns.start) :]
        yield factor * top, factor * left, inner[: factor * min(tile, height - top), : factor * min(tile, width - left)]
        del inner  # else two tiles would be in memory
        progress(done, len(corners))


def pad_to_multiple(low: Bytes, multiple: int) -> Bytes:
    """Repeat the last row and column of an image (h, w, 3), for a network that takes whole blocks."""
    height, width = low.shape[:2]
    return np.pad(low, ((0, -height % multiple), (0, -width % multiple), (0, 0)), mode="edge")
