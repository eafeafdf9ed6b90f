"""Enlarges images and their files, tile by tile, so that the memory does not grow with the image.

Tiles overlap by as much as the network can see. The noise of x_T is a pattern that repeats over the image. Without
norms over positions there are therefore no seams: each pixel is the same as if the image were one tile.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import numpy.typing as npt
import torch
from torch import Tensor

from workloads.data.image_files import enlarge_file
from workloads.interpolation.solver import Progress, ignore_progress
from workloads.super_resolution.networks.latent import BLOCK, CHANNELS, extract_detail, local_contrast, to_image
from workloads.super_resolution.networks.upsampling import Upsampler, upsample_bicubic, upsample_to_latent
from workloads.super_resolution.photos.images import Image
from workloads.super_resolution.photos.resize import enlarge, to_bytes

Enlarge = Callable[[Tensor, Tensor], Tensor]
"""A function from the noise of x_T and from y, both (1, 48, h, w) with even h and w, to the result in the latent."""
TILE, MARGIN = 128, 24
"""Size of a tile, and of the margin around it, in pixels of the low-resolution image. Both are even."""
_NOISE_PERIOD = 64
_SMOOTH_CONTRAST = 0.03
"""Local contrast in the latent below which an area counts as smooth: four grey levels."""


def suppress_grain(network: Enlarge) -> Enlarge:
    """Fade a network's residual out in smooth areas. There the spikes of a U-Net only weave a pattern of blocks."""
    return lambda noise, y: y.lerp(
        network(noise, y), (local_contrast(extract_detail(y)) / _SMOOTH_CONTRAST).clamp_max(1).square()
    )


@torch.no_grad()
def enlarge_image(
    network: Enlarge,
    low: Image,
    *,
    seed: int = 0,
    tile: int = TILE,
    margin: int = MARGIN,
    upsampler: Upsampler = upsample_bicubic,
    progress: Progress = ignore_progress,
) -> npt.NDArray[np.float32]:
    """Enlarge an image to four times its height and width.

    Args:
        network: one or more calls of a network.
        low: (h, w, 3), 8 bits.
        seed: seed of the noise.
        tile: see `TILE`.
        margin: see `MARGIN`.
        upsampler: computes y for a tile.
        progress: called with (finished rows, all rows) after each row of tiles.

    Returns:
        (4 h, 4 w, 3), where white is 255. The result is neither rounded nor clipped.
    """
    height, width = low.shape[:2]
    padded = np.pad(low, ((0, height % 2), (0, width % 2), (0, 0)), mode="edge")
    noise = torch.randn(1, CHANNELS, _NOISE_PERIOD, _NOISE_PERIOD, generator=torch.Generator().manual_seed(seed))
    result = np.empty((BLOCK * padded.shape[0], BLOCK * padded.shape[1], 3), np.float32)
    for top in range(0, height, tile):
        for left in range(0, width, tile):
            rows, columns = (
                _span_with_margin(start, side, tile, margin)
                for start, side in zip((top, left), padded.shape[:2], strict=True)
            )
            z = network(_tile_noise(noise, rows, columns), upsample_to_latent([padded[rows, columns]], upsampler))
            inner = to_image(z)[BLOCK * (top - rows.start) :, BLOCK * (left - columns.start) :]
            inner = inner[: BLOCK * tile, : BLOCK * tile]
            bottom, right = BLOCK * top + inner.shape[0], BLOCK * left + inner.shape[1]
            result[BLOCK * top : bottom, BLOCK * left : right] = inner
        progress(min(height, top + tile), height)
    return result[: BLOCK * height, : BLOCK * width]


def _span_with_margin(start: int, side: int, tile: int, margin: int) -> slice:
    return slice(max(0, start - margin), min(side, start + tile + margin))


def _tile_noise(noise: Tensor, rows: slice, columns: slice) -> Tensor:
    y, x = (torch.arange(s.start, s.stop) % _NOISE_PERIOD for s in (rows, columns))
    return noise[:, :, y[:, None], x]


def upscale_file(enlarge_colour: Callable[[Image], npt.NDArray[Any]], source: Path, target: Path) -> tuple[int, int]:
    """Enlarge an image file to four times its height and width.

    The network computes the colours. A grey image stays grey. Alpha is enlarged bicubically.

    Args:
        enlarge_colour: maps (h, w, 3) of 8 bits to (4 h, 4 w, 3), where white is 255.
        source: the image file. It is not changed.
        target: the file for the result.

    Returns:
        Rows and columns of the result.

    Raises:
        NeuroFedError: as in `image_files.enlarge_file`.
    """

    def enlarge_grey_or_colour(image: Image) -> Image:
        if image.ndim == 3:
            return to_bytes(enlarge_colour(image))
        return to_bytes(enlarge_colour(np.repeat(image[..., None], 3, axis=2)).mean(axis=2))

    result = enlarge_file(source, target, enlarge_grey_or_colour, lambda alpha: to_bytes(enlarge(alpha, BLOCK)))
    return result.shape[0], result.shape[1]
