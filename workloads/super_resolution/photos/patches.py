"""Makes patches for training: random crops at random sizes, mirrored and rotated, with their low resolution."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
import numpy.typing as npt
import torch
from torch import Tensor

from workloads.readers.images import to_bytes
from workloads.super_resolution.photos.images import Image
from workloads.super_resolution.photos.latent import BLOCK, to_latent
from workloads.super_resolution.photos.resize import resize, shrink
from workloads.super_resolution.photos.upsampling import upsample_to_latent

_MIN_SCALE = 0.5
_GREY_SHARE = 0.08
"""Share of the patches that are made grey. Otherwise a network would take a lack of colour for a sign of JPEG."""


def downsample_bicubic(image: Image) -> Image:
    """Reduce an image bicubically, as the literature does."""
    return shrink(image, BLOCK)


def build_pyramid(image: Image, rng: np.random.Generator, levels: int, size: int) -> list[Image]:
    """The image and `levels` smaller versions of it, down to half its size. Versions below `size` are left out.

    Photos are rarely sharp at the level of single pixels, because cameras compress or interpolate them. Smaller
    versions are sharper.
    """
    scaled = [image]
    for scale in rng.uniform(_MIN_SCALE, 1.0, levels):
        height, width = (round(side * scale) for side in image.shape[:2])
        scaled.append(to_bytes(resize(image, height, width)))
    return [level for level in scaled if min(level.shape[:2]) >= size]


def random_crops(levels: Sequence[Image], count: int, size: int, rng: np.random.Generator) -> npt.NDArray[np.uint8]:
    """Random crops, each mirrored or turned at random.

    Args:
        levels: images to cut from, each with at least `size` rows and columns.
        count: number of crops.
        size: rows and columns of a crop.
        rng: random generator.

    Returns:
        (count, size, size, 3).
    """
    crops = np.empty((count, size, size, 3), np.uint8)
    for n in range(count):
        level = levels[int(rng.integers(len(levels)))]
        top, left = (rng.integers(side - size + 1) for side in level.shape[:2])
        patch = np.rot90(level[top : top + size, left : left + size], int(rng.integers(4)))
        crops[n] = patch[:, ::-1] if rng.integers(2) else patch
    return crops


def random_resized_crop(image: Image, size: int, rng: np.random.Generator) -> Image:
    """A random crop, scaled to (size, size, 3). Its scale is between that of the image and half of it."""
    largest = min(*image.shape[:2], round(size / _MIN_SCALE))
    (region,) = random_crops([image], 1, int(rng.integers(size, largest + 1)), rng)
    return to_bytes(resize(region, size, size))


def make_latent_pairs(patches: npt.NDArray[np.uint8]) -> tuple[Tensor, Tensor]:
    """Patches (N, S, S, 3) and their enlarged low-resolution versions, both in the latent (N, 48, S/4, S/4)."""
    return to_latent(patches), upsample_to_latent(map(downsample_bicubic, patches))


def shuffle_channels(x: Tensor, y: Tensor, generator: torch.Generator) -> tuple[Tensor, Tensor]:
    """Exchange red, green and blue of each example at random, to get more colours from few images."""
    order = torch.rand(len(x), 3, generator=generator).argsort(1)
    index = order[:, :, None, None, None].expand(-1, -1, BLOCK**2, *x.shape[2:])
    swapped = (t.unflatten(1, (3, -1)).gather(1, index).flatten(1, 2) for t in (x, y))
    first, second = swapped
    return first, second


def vary_colours(patch: Image, rng: np.random.Generator) -> Image:
    """Exchange red, green and blue at random, or make the patch grey."""
    return patch[..., [1, 1, 1] if rng.random() < _GREY_SHARE else rng.permutation(3)]
