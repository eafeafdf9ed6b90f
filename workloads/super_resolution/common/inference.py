"""Enlarges images and their files, tile by tile, so that the network's memory does not grow with the image.

Tiles overlap by as much as the network can see. The noise of x_T is a pattern that repeats over the image. Without
norms over positions there are therefore no seams: each pixel is the same as if the image were one tile.
"""

from __future__ import annotations

import itertools
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any, TypeAlias

import numpy as np
import numpy.typing as npt
import torch
from PIL import Image as Pillow
from torch import Tensor

from neurofed.system.memory import reserve_memory
from workloads.data import image_files, transparency
from workloads.data.image_origin import ImageOrigin
from workloads.progress import Progress, ignore_progress
from workloads.super_resolution.photos.denoising import prepare_input
from workloads.super_resolution.photos.images import Image
from workloads.super_resolution.photos.latent import BLOCK, CHANNELS, extract_detail, local_contrast, to_image
from workloads.super_resolution.photos.resize import resize, to_bytes
from workloads.super_resolution.photos.upsampling import Upsampler, upsample_bicubic, upsample_to_latent
from workloads.task import FileUpscaler

Enlarge = Callable[[Tensor, Tensor], Tensor]
"""A function from the noise of x_T and from y, both (1, 48, h, w) with even h and w, to the result in the latent."""
Tile = tuple[int, int, npt.NDArray[Any]]
"""The first row and column of a part of the result, and its pixels (H, W, 3), where white is 255."""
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
        result = np.empty((self.factor * low.shape[0], self.factor * low.shape[1], 3), np.float32)
        for top, left, pixels in self.iter_tiles(low):
            result[top : top + pixels.shape[0], left : left + pixels.shape[1]] = pixels
        return result

    @abstractmethod
    def iter_tiles(self, low: Image) -> Iterator[Tile]:
        """The result in parts that do not overlap."""

    def _iter_windows(
        self, low: Image, tile: int, margin: int, enlarge: Callable[[slice, slice], npt.NDArray[Any]]
    ) -> Iterator[Tile]:
        """`enlarge` gets the rows and columns of each tile with its margin. They may end beyond the image."""
        height, width = low.shape[:2]
        factor = self.factor
        corners = list(itertools.product(range(0, height, tile), range(0, width, tile)))
        for done, (top, left) in enumerate(corners, start=1):
            rows, columns = (slice(max(0, start - margin), start + tile + margin) for start in (top, left))
            large = enlarge(rows, columns)
            pixels = resize(large, large.shape[0] // 2, large.shape[1] // 2) if self.halve else large
            inner = pixels[factor * (top - rows.start) :, factor * (left - columns.start) :]
            yield (
                factor * top,
                factor * left,
                inner[: factor * min(tile, height - top), : factor * min(tile, width - left)],
            )
            del large, pixels, inner  # else two tiles would be in memory
            self.progress(done, len(corners))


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
        height, width = low.shape[:2]
        padded = np.pad(low, ((0, -height % (2 * stride)), (0, -width % (2 * stride)), (0, 0)), mode="edge")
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
    size = width, height = factor * colour.shape[1], factor * colour.shape[0]
    bytes_per_pixel = _BYTES_PER_PIXEL if alpha is None or alpha.all() else _BYTES_PER_TRANSPARENT_PIXEL
    with reserve_memory(height * width * bytes_per_pixel, f"{source}: a result of {width}x{height} pixels"):
        colour = _denoise_visible(colour, alpha, denoise)
        if alpha is None:
            result = _enlarge_channels(enlarger, colour, size)
        elif alpha.min() == alpha.max():
            result = _enlarge_channels(enlarger, colour, size)
            result.putalpha(int(alpha[0, 0]))
        else:
            result = _enlarge_with_alpha(enlarger, colour, alpha, size)
        writer.write(result)
    return height, width


def _denoise_visible(colour: Image, alpha: Image | None, denoise: bool | None) -> Image:
    prepared = prepare_input(colour, denoise)
    if alpha is not None and prepared is not colour:
        prepared[alpha == 0] = colour[alpha == 0]
    return prepared


def _enlarge_with_alpha(
    enlarger: Enlarger | Upsampler, colour: Image, alpha: Image, size: tuple[int, int]
) -> Pillow.Image:
    """The shape of a logo is all in its alpha, so that gets the network too."""
    result = _enlarge_channels(_report_as_half(enlarger, 0), transparency.fill_outline_band(colour, alpha), size)
    result_alpha = _enlarge_channels(_report_as_half(enlarger, 1), alpha, size)
    transparency.restore_flat_alpha(result_alpha, alpha)
    transparency.restore_outline_band(result, result_alpha, colour, alpha)
    result.putalpha(result_alpha)
    return result


def _report_as_half(enlarger: Enlarger | Upsampler, half: int) -> Enlarger | Upsampler:
    if not isinstance(enlarger, Enlarger):
        return enlarger
    return replace(enlarger, progress=lambda done, total: enlarger.progress(half * total + done, 2 * total))


def _enlarge_channels(enlarger: Enlarger | Upsampler, low: Image, size: tuple[int, int]) -> Pillow.Image:
    """Grey (H, W) or RGB. The network would tint a grey photo, also one that is stored as RGB."""
    rgb = low[..., None].repeat(3, axis=2) if low.ndim == 2 else low
    is_grey = np.array_equal(rgb[..., 0], rgb[..., 1]) and np.array_equal(rgb[..., 0], rgb[..., 2])
    result = Pillow.new("L" if low.ndim == 2 else "RGB", size)
    for top, left, pixels in enlarger.iter_tiles(rgb) if isinstance(enlarger, Enlarger) else [(0, 0, enlarger(rgb))]:
        result.paste(Pillow.fromarray(to_bytes(pixels.mean(axis=2) if is_grey else pixels)), (left, top))
        del pixels
    return result


def build_file_upscaler(enlarger: Enlarger, student: Any) -> FileUpscaler:
    """What `neurofed upscale` needs of a model. `student` is as in `FileUpscaler`."""

    def enlarge(
        source: Path,
        target: Path,
        progress: Progress,
        halve: bool = False,
        origin: ImageOrigin | None = None,
        denoise: bool | None = None,
    ) -> tuple[int, int]:
        return upscale_file(replace(enlarger, progress=progress, halve=halve), source, target, origin, denoise)

    halving = partial(enlarge, halve=True) if enlarger.scale == BLOCK else None
    return FileUpscaler(enlarge, student, halving, records_origin=True, handles_noise=True)
