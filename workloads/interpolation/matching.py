"""Finds similar patches for all reference patches of a block at once, from differences to the shifted image."""

from __future__ import annotations

import functools
from collections.abc import Sequence
from typing import NamedTuple, TypeAlias

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view

from workloads.interpolation.patches import Block, Floats, Indices, Place

Phase: TypeAlias = tuple[int, int]
"""A shift in rows and columns, modulo the step."""

_PADDING_LEVEL = 1e5
"""Grey level outside the image. It is so far from all others that no patch is chosen there."""
_NO_MATCH = 1e7
"""Distances above this belong to patches that reach outside the image."""


class Matches(NamedTuple):
    """The K most similar patches of C reference patches, the best first.

    Attributes:
        corners: (K, C). Where the image has too few patches, the reference patch itself fills the rest.
        distances: (K, C) mean squared differences. Those of such fillers are above all others.
    """

    corners: Indices
    distances: Floats


class Search:
    """Searches the surroundings of a block's reference patches.

    A patch consists of whole cells of step x step pixels. The surroundings are split into one flat image for each pixel
    of a cell. So a shift is a slice, neighbouring patches share the sums over their cells, and memory is read in order.

    Args:
        image: (H, W).
        block: the reference patches.
        selected: (C,) numbers of those for which to find matches, row by row.
        radius: largest distance of a match, in rows and in columns.
    """

    def __init__(self, image: Floats, block: Block, selected: Indices, radius: int) -> None:
        self._block, self._radius, self._image_width = block, radius, image.shape[1]
        self._corners = block.list_corners(self._image_width)[selected]
        self._margin = -(-radius // block.step)
        planes = _split_surroundings(image, block, self._margin)
        self._cells_across = planes.shape[-1]
        rows, columns = np.divmod(selected, len(block.columns))
        self._first_cells = rows * self._cells_across + columns
        self._cells = block.size // block.step
        length = self._first_cells[-1] + 1 + (self._cells - 1) * (self._cells_across + 1)
        self._slices = sliding_window_view(planes.reshape(block.step, block.step, -1), length, axis=2)

    def find(self, count: int, phases: tuple[Phase, ...], places: Sequence[Place]) -> Matches:
        """Find `count` matches with shifts of these phases, or one for each shift if there are fewer.

        Only the pixels at `places` of each cell are compared. Of equally similar patches, the nearest is chosen.
        A patch is no match of its own.
        """
        lines, ranks, shifts = _list_shifts(self._radius, self._block.step, phases)
        # A key is a distance whose last bits are the rank of its shift. So a plain sort also tells the shifts.
        rank_bits = (1 << len(ranks).bit_length()) - 1
        keys, first = np.empty((len(ranks), self._first_cells[-1] + 1), np.int32), 0
        for down, across in lines:
            line = slice(first, first + len(across))
            sums = self._sum_squared_differences(down, across, places)
            np.bitwise_and(sums.view(np.int32), ~rank_bits, out=keys[line])
            keys[line] |= ranks[line, None]
            first = line.stop
        ordered = keys.T[self._first_cells]
        ordered.sort()
        skipped = int((0, 0) in phases)  # the first is the patch itself
        best = ordered[:, skipped : skipped + count].T.copy()
        distances = (best & ~rank_bits).view(np.float32) / (len(places) * self._cells**2)
        offsets = (shifts @ (self._image_width, 1)).take(best & rank_bits)
        return Matches(self._corners + offsets * (distances < _NO_MATCH), np.minimum(distances, _NO_MATCH))

    def _sum_squared_differences(self, down: int, across: range, places: Sequence[Place]) -> Floats:
        """For each of S shifts in one line, the sums (S, N) over the patches that begin in the first N cells."""
        sums, squares = np.empty((2, len(across), self._slices.shape[-1]), np.float32)
        for number, (y, x) in enumerate(places):
            target = squares if number else sums
            np.subtract(self._shift(y + down, x + across[0], len(across)), self._shift(y, x, 1), out=target)
            np.square(target, out=target)
            if number:
                sums += squares
        return _sum_windows(_sum_windows(sums, self._cells, self._cells_across), self._cells, 1)

    def _shift(self, y: int, x: int, count: int) -> Floats:
        """The pixels at (y, x) from the first pixel of each cell, and likewise for `count` - 1 cells to the right."""
        (down, row), (across, column) = divmod(y, self._block.step), divmod(x, self._block.step)
        first = (self._margin + down) * self._cells_across + self._margin + across
        return self._slices[row, column, first : first + count]


def _split_surroundings(image: Floats, block: Block, margin: int) -> Floats:
    """A block's pixels with a margin of cells, as one image for each pixel of a cell: (step, step, h, w)."""
    step, reach = block.step, margin * block.step
    spans = [(side[0] - reach, side[-1] + block.size + reach) for side in (block.rows, block.columns)]
    inside = image[tuple(slice(max(0, begin), end) for begin, end in spans)]
    outside = [(max(0, -begin), max(0, end - side)) for (begin, end), side in zip(spans, image.shape, strict=True)]
    padded = np.pad(inside, outside, constant_values=_PADDING_LEVEL)
    return padded.reshape(len(padded) // step, step, -1, step).transpose(1, 3, 0, 2).copy()


@functools.lru_cache(maxsize=64)
def _list_shifts(radius: int, step: int, phases: tuple[Phase, ...]) -> tuple[list[tuple[int, range]], Indices, Indices]:
    """The shifts of some phases up to a radius.

    Returns:
        Lines of shifts, each with its rows down and its columns across. Then the rank (S,) of each of these shifts by
        its length, and the shifts (S, 2) in the order of their ranks.
    """
    reach = [range(-radius + (radius + phase) % step, radius + 1, step) for phase in range(step)]
    lines = [(down, reach[x]) for y, x in phases for down in reach[y] if reach[x]]
    shifts = np.array([(y, x) for y, across in lines for x in across], np.intp).reshape(-1, 2)
    order = np.square(shifts).sum(1).argsort(kind="stable")
    return lines, order.argsort().astype(np.int32), shifts[order]


def _sum_windows(values: Floats, count: int, spacing: int) -> Floats:
    """Sums of `count` values that are `spacing` apart in a row. `count` is at least 2."""
    length = values.shape[1] - (count - 1) * spacing
    first, second, *others = (values[:, at * spacing : at * spacing + length] for at in range(count))
    sums = first + second
    for other in others:
        sums += other
    return sums
