"""Enlarges images and their files, tile by tile, so that the network's memory does not grow with the image.

Tiles overlap by as much as the network can see. The noise of x_T is a pattern that repeats over the image. Without
norms over positions there are therefore no seams: each pixel is the same as if the image were one tile.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any, TypeAlias

import numpy as np
import numpy.typing as npt
import torch
from torch import Tensor

from neuro_engine.kernels import buffers
from neurofed.system.memory import reserve_memory
from workloads.data import image_files
from workloads.data.image_origin import ImageOrigin
from workloads.progress import Progress, ignore_progress
from workloads.readers.enlarging import Tile, enlarge_pixels, iter_tiles, pad_to_multiple
from workloads.super_resolution.photos.images import Image
from workloads.super_resolution.photos.latent import BLOCK, CHANNELS, extract_detail, local_contrast, to_image
from workloads.super_resolution.photos.resize import resize
from workloads.super_resolution.photos.upsampling import Upsampler, upsample_bicubic, upsample_to_latent

Enlarge = Callable[[Tensor, Tensor], Tensor]
"""A function from the noise of x_T and from y, both (1, 48, h, w) with even h and w, to the result in the latent."""
TILE, MARGIN = 128, 24
"""Size of a tile, and of the margin around it, in blocks of the latent. Both are even."""
_NOISE_PERIOD = 64
_SMOOTH_CONTRAST = 0.03
"""Local contrast in the latent below which an area counts as smooth: four grey levels."""
_BYTES_PER_PIXEL, _BYTES_PER_TRANSPARENT_PIXEL = 7, 13
"""Memory for each pixel of a result, with its file and the original."""


def suppress_grain(network: Enlarge) -> Enlarge:
    """Fade a network's residual out in smooth areas. There the spikes of a U-Net only weave a pattern of blocks."""
    return lambda noise, y: y.lerp(
        network(noise, y), (local_contrast(extract_detail(y)) / _SMOOTH_CONTRAST).clamp_max(1).square()
    )


class _Tiling(ABC):
    """Cuts an image into tiles, and joins their results. `TiledEnlarger` describes the attributes."""

    scale: int
    halve: bool
    progress: Progress

    @property
    def factor(self) -> int:
        """The factor on height and width of an image."""
        return self.scale // (1 + self.halve)

    def __call__(self, low: Image) -> npt.NDArray[np.float32]:
        """Enlarge an image (h, w, 3) of 8 bits. In the result white is 255; it is neither rounded nor clipped."""
        shape = self.factor * low.shape[0], self.factor * low.shape[1], 3
        result: npt.NDArray[np.float32] = buffers.empty(shape, torch.float32).numpy()
        for top, left, pixels in self.iter_tiles(low):
            result[top : top + pixels.shape[0], left : left + pixels.shape[1]] = pixels
        return result

    @abstractmethod
    def iter_tiles(self, low: Image) -> Iterator[Tile]:
        """The result in parts that do not overlap."""

    def _iter_windows(
        self, low: Image, tile: int, margin: int, enlarge: Callable[[slice, slice], npt.NDArray[Any]]
    ) -> Iterator[Tile]:

        def enlarge_to_factor(rows: slice, columns: slice) -> npt.NDArray[Any]:
            large = enlarge(rows, columns)
            return resize(large, large.shape[0] // 2, large.shape[1] // 2) if self.halve else large

        return iter_tiles(low, self.factor, tile, margin, enlarge_to_factor, self.progress)


@dataclass(frozen=True, slots=True)
class TiledEnlarger(_Tiling):
    """A network as a function that enlarges images of any size.

    Attributes:
        network: one or more calls of a network.
        scale: the factor of `network` and `upsampler`, 2 or 4.
        upsampler: computes y for a tile.
        seed: seed of the noise.
        tile: see `TILE`.
        margin: see `MARGIN`.
        halve: whether the result is reduced to half its height and width.
        progress: called with (finished tiles, all tiles).
    """

    network: Enlarge
    scale: int = BLOCK
    upsampler: Upsampler = upsample_bicubic
    seed: int = 0
    tile: int = TILE
    margin: int = MARGIN
    halve: bool = False
    progress: Progress = ignore_progress

    def iter_tiles(self, low: Image) -> Iterator[Tile]:
        stride = BLOCK // self.scale
        tile, margin = stride * self.tile, stride * self.margin
        padded = pad_to_multiple(low, 2 * stride)
        generator = torch.Generator().manual_seed(self.seed)
        noise = torch.randn(1, CHANNELS, _NOISE_PERIOD, _NOISE_PERIOD, generator=generator)
        repeats = [min(side, tile + 2 * margin) // stride // _NOISE_PERIOD + 2 for side in padded.shape[:2]]
        noise = noise.repeat(1, 1, *repeats)  # so the noise of each tile is a view

        @torch.no_grad()
        def enlarge(rows: slice, columns: slice) -> npt.NDArray[np.float32]:
            y = upsample_to_latent([padded[rows, columns]], self.upsampler)
            shifted = noise[..., rows.start // stride % _NOISE_PERIOD :, columns.start // stride % _NOISE_PERIOD :]
            return to_image(self.network(shifted[..., : y.shape[2], : y.shape[3]], y))

        return self._iter_windows(low, tile, margin, enlarge)


@dataclass(frozen=True, slots=True)
class PixelEnlarger(_Tiling):
    """As `TiledEnlarger`, for a network that takes the small image itself. Tile and margin are in its pixels."""

    network: Upsampler
    scale: int
    tile: int
    margin: int
    halve: bool = False
    progress: Progress = ignore_progress

    def iter_tiles(self, low: Image) -> Iterator[Tile]:
        margin = self.margin + self.halve  # halving sees one pixel further
        return self._iter_windows(low, self.tile, margin, lambda rows, columns: self.network(low[rows, columns]))


Enlarger: TypeAlias = TiledEnlarger | PixelEnlarger


def enlarge_image(network: Enlarge, low: Image, **options: Any) -> npt.NDArray[np.float32]:
    """Enlarge an image (h, w, 3) of 8 bits to (4 h, 4 w, 3). For `options` and the result, see `TiledEnlarger`."""
    return TiledEnlarger(network, **options)(low)


def upscale_file(
    enlarger: Enlarger | Upsampler,
    source: Path,
    target: Path,
    origin: ImageOrigin | None = None,
    denoise: bool | None = None,
) -> tuple[int, int]:
    """Enlarge an image file. The network computes the colours, and then alpha. A grey image stays grey.

    `upscale`, `predict`, serving workers and the dashboard all call this function, so they give the same image.

    Args:
        enlarger: the network. A plain function gets the whole image, and has a factor of 4.
        source: the image file. It is not changed.
        target: the file for the result.
        origin: the record for that file.
        denoise: as in `prepare_input`. By default, clear noise is removed first.

    Returns:
        Rows and columns of the result.

    Raises:
        NeuroFedError: as in `image_files.prepare_enlarging`, or if the result does not fit into memory.
    """
    factor = enlarger.factor if isinstance(enlarger, Enlarger) else BLOCK
    max_pixels = image_files.MAX_PIXELS * BLOCK**2 // factor**2
    colour, alpha, writer = image_files.prepare_enlarging(source, target, factor, max_pixels, origin=origin)
    width, height = factor * colour.shape[1], factor * colour.shape[0]
    bytes_per_pixel = _BYTES_PER_PIXEL if alpha is None or alpha.all() else _BYTES_PER_TRANSPARENT_PIXEL
    with reserve_memory(height * width * bytes_per_pixel, f"{source}: a result of {width}x{height} pixels"):
        writer.write(enlarge_pixels(colour, alpha, factor, partial(_iter_pass, enlarger), denoise))
    return height, width


def _iter_pass(enlarger: Enlarger | Upsampler, low: Image, number: int, passes: int) -> Iterator[Tile]:
    if not isinstance(enlarger, Enlarger):
        return iter([(0, 0, enlarger(low))])
    report = enlarger.progress
    return replace(enlarger, progress=lambda done, total: report(number * total + done, passes * total)).iter_tiles(low)
