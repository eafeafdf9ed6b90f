"""Takes patches from an image, and averages patches into an image.

A patch is named by its *corner*, the number of its first pixel in the image, row by row. In all arrays of the solver,
the last axis runs over the patches. So each of NumPy's loops is long, although each patch's problem is tiny.
"""

from __future__ import annotations

import functools
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from math import isqrt
from typing import TypeAlias

import numpy as np
import numpy.typing as npt

Floats: TypeAlias = npt.NDArray[np.float32]
Indices: TypeAlias = npt.NDArray[np.intp]
Place: TypeAlias = tuple[int, int]
"""Row and column of a pixel in its cell of step x step pixels. The known pixel is at (0, 0)."""


@dataclass(frozen=True, slots=True)
class Block:
    """A rectangle of reference patches, which are processed together.

    Attributes:
        rows: rows of the image at which they begin. The step is the factor of the interpolation.
        columns: likewise.
        size: side of a patch, P. It is a multiple of the step.
    """

    rows: range
    columns: range
    size: int

    @property
    def step(self) -> int:
        """Distance between reference patches, in both directions."""
        return self.rows.step

    def list_corners(self, width: int) -> Indices:
        """The corners of the patches, row by row, in an image of this width."""
        corners: Indices = np.add.outer(np.array(self.rows) * width, self.columns)
        return corners.ravel()


def split_into_blocks(shape: tuple[int, ...], size: int, step: int, references: int) -> Iterator[Block]:
    """Cut an image into blocks of similar size, with at most `references` patches each."""
    rows, columns = (range(0, side - size + 1, step) for side in shape)
    for some_rows in _split_evenly(rows, isqrt(references)):
        for some_columns in _split_evenly(columns, references // len(some_rows)):
            yield Block(some_rows, some_columns, size)


def _split_evenly(whole: range, longest: int) -> list[range]:
    parts = -(-len(whole) // longest)
    return [whole[len(whole) * part // parts : len(whole) * (part + 1) // parts] for part in range(parts)]


def pixel_offsets(size: int, width: int, step: int = 1, places: Sequence[Place] = ((0, 0),)) -> Indices:
    """The distances (M,) of a patch's pixels from its corner, in an image of this width.

    With a step, only the pixels at `places` in each cell of step x step pixels, one place after the other.
    """
    cells = np.arange(0, size, step)
    return np.add.outer([y * width + x for y, x in places], np.add.outer(cells * width, cells)).ravel()


def gather(image: Floats, corners: Indices, offsets: Indices) -> Floats:
    """The pixels (M, ...) at `offsets` (M,) of the patches at `corners` (...)."""
    flat = image.ravel()
    patches = np.empty((len(offsets), *corners.shape), np.float32)
    for pixel, offset in zip(patches, offsets.tolist(), strict=True):
        flat[offset:].take(corners, out=pixel, mode="wrap")  # the default mode writes through a buffer
    return patches


def variance_around_plane(patches: Floats) -> Floats:
    """The mean squared differences (C,) of patches (P P, C) from the nearest planes."""
    planes = _list_planes(isqrt(len(patches)))
    rest = patches - np.einsum("kp,kc->pc", planes, np.einsum("kp,pc->kc", planes, patches))
    variance: Floats = np.einsum("pc,pc->c", rest, rest) / len(patches)
    return variance


@functools.cache
def _list_planes(size: int) -> Floats:
    """An orthonormal basis (3, P P) of the planes."""
    planes = np.stack([np.ones((size, size)), *(np.indices((size, size)) - (size - 1) / 2)]).reshape(3, -1)
    return np.asarray(planes / np.linalg.norm(planes, axis=1, keepdims=True), np.float32)


class PatchAverager:
    """Averages overlapping patches into an image. Pixels without any patch keep their values."""

    def __init__(self, image: Floats) -> None:
        self._image = image
        self._sums = np.zeros(image.size, np.float32)
        self._weights = np.zeros(image.size, np.float32)

    def add(self, corners: Indices, offsets: Indices, values: Floats, weights: Floats) -> None:
        """Add the pixels `values` (M, C) at `offsets` (M,) of the patches at `corners` (C,), with `weights` (C,)."""
        at = (offsets[:, None] + corners).ravel()
        np.add.at(self._sums, at, (values * weights).ravel())
        np.add.at(self._weights, at, np.tile(weights, len(offsets)))

    def average(self) -> Floats:
        """The image of the weighted means."""
        means = self._image.flatten()
        np.divide(self._sums, self._weights, out=means, where=self._weights > 0)
        return means.reshape(self._image.shape)
