"""Pairs of an original and its small version. Both are always cut at the same place."""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from neurofed.errors import DataError
from workloads.data.private.pairs import FACTORS, describe_misfit, find_factor
from workloads.data.private.photos import WholePhotoReader
from workloads.super_resolution.photos.images import Image
from workloads.super_resolution.photos.latent import BLOCK
from workloads.super_resolution.photos.quality import MIN_TEST_SIDE
from workloads.super_resolution.photos.resize import shrink

PAIR_READER = WholePhotoReader(MIN_TEST_SIDE // BLOCK)
"""Reads both images of a pair."""


class ImagePair(NamedTuple):
    """An original (4 h, 4 w, 3) and its small version (h, w, 3), or stacks of both."""

    original: Image
    low: Image

    def crop(self, top: int, left: int, rows: int, columns: int) -> ImagePair:
        """A part of both, in pixels of the small image."""
        original = self.original[BLOCK * top : BLOCK * (top + rows), BLOCK * left : BLOCK * (left + columns)]
        return ImagePair(original, self.low[top : top + rows, left : left + columns])


def fit_pair(original: Image, low: Image) -> ImagePair:
    """Cut off the last pixels that only one image has. A `low` of the original's size is reduced.

    Raises:
        DataError: if their sizes are not those of a pair.
    """
    sizes = low.shape[1::-1], original.shape[1::-1]
    factor = find_factor(*sizes)
    if factor not in FACTORS:
        raise DataError(describe_misfit(*sizes))
    if min(sizes[1]) < MIN_TEST_SIDE:
        raise DataError(f"expected at least {MIN_TEST_SIDE}x{MIN_TEST_SIDE} pixels, got {sizes[1][0]}x{sizes[1][1]}")
    rows, columns = (side // BLOCK for side in original.shape[:2])
    if factor == 1:
        low = shrink(low[: BLOCK * rows, : BLOCK * columns], BLOCK)
    return ImagePair(original, low).crop(0, 0, rows, columns)


def draw_corner(image: Image, side: int, rng: np.random.Generator) -> tuple[int, int]:
    """The first row and column of a random patch."""
    # The middle is drawn, not the corner: else the pixels near the border would hardly ever be trained on.
    top, left = (max(0, min(int(rng.integers(length)) - side // 2, length - side)) for length in image.shape[:2])
    return top, left


def pad_patch(patch: Image, side: int) -> Image:
    """Mirror a patch beyond its border, until it has this side."""
    return np.pad(patch, ((0, side - patch.shape[0]), (0, side - patch.shape[1]), (0, 0)), mode="symmetric")


def cut_pair_patch(pair: ImagePair, side: int, rng: np.random.Generator, *, augment: bool) -> ImagePair:
    """A random patch, whose original has this side. With `augment` it is turned and mirrored, but never scaled."""
    low_side = side // BLOCK
    original, low = pair.crop(*draw_corner(pair.low, low_side, rng), low_side, low_side)
    patches = [pad_patch(original, side), pad_patch(low, low_side)]
    if augment:
        turns = int(rng.integers(4))
        direction = int(rng.choice((-1, 1)))
        patches = [np.rot90(patch, turns)[:, ::direction] for patch in patches]
    return ImagePair(*patches)
