"""Finds similar patches for all reference patches of a band at once, from differences to the shifted image."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import product

import torch
from torch import Tensor
from torch.nn import functional

_PADDING_LEVEL = 1e5
"""Grey level outside the image. It is so far from all others that no patch is chosen there."""
_NO_MATCH = 1e7
"""Distances above this belong to patches that reach outside the image."""


@dataclass(frozen=True, slots=True)
class Band:
    """Reference patches in some rows of an image, and the part of the image that is searched for similar patches.

    Attributes:
        image: (h, W), rows of the image.
        first: row of `image` at which the first reference patches begin.
        rows: number of rows of reference patches.
        size: side of a patch, P.
        step: distance between reference patches in both directions. It is the factor of the interpolation.
    """

    image: Tensor
    first: int
    rows: int
    size: int
    step: int

    @property
    def patches_across(self) -> int:
        """Number of patches that begin in one row of the image, one at each pixel."""
        return self.image.shape[1] - self.size + 1

    @property
    def references(self) -> Tensor:
        """Numbers of the reference patches (R,). The number of a patch is that of its first pixel, row by row."""
        rows = self.first + self.step * torch.arange(self.rows)
        columns = torch.arange(0, self.patches_across, self.step)
        return (rows[:, None] * self.patches_across + columns).flatten()

    def extract_patches(self, image: Tensor) -> Tensor:
        """All patches (N, P P) of an image with the shape of this band, by number."""
        return functional.unfold(image[None, None], self.size)[0].T.contiguous()


def split_into_bands(
    shape: tuple[int, int], size: int, step: int, radius: int, references: int
) -> list[tuple[slice, int, int]]:
    """Cut an image into bands of at most `references` patches each. A band has at least one row of patches.

    Returns:
        For each band, the rows of the image that it needs, and the values of `Band.first` and `Band.rows`.
    """
    height, width = shape
    total = (height - size) // step + 1
    across = (width - size) // step + 1
    rows_per_band = max(1, references // across)
    bands = []
    for begin in range(0, total, rows_per_band):
        rows = min(rows_per_band, total - begin)
        top = max(0, begin * step - radius)
        bottom = min(height, (begin + rows - 1) * step + size + radius)
        bands.append((slice(top, bottom), begin * step - top, rows))
    return bands


def list_shifts(radius: int, step: int, phase: tuple[int, int]) -> list[tuple[int, int]]:
    """Shifts up to `radius` that equal `phase` modulo `step`, without (0, 0), the nearest first."""
    reach = range(-radius, radius + 1)
    shifts = [(y, x) for y in reach for x in reach if (y % step, x % step) == phase and (y, x) != (0, 0)]
    return sorted(shifts, key=lambda s: (s[0] ** 2 + s[1] ** 2, s))


def find_matches(
    band: Band, radius: int, count: int, phases: list[tuple[int, int]], selected: Tensor
) -> tuple[Tensor, Tensor]:
    """Find the most similar patches. Of equally similar ones, the nearest is chosen.

    Args:
        band: the part of the image to search, with its reference patches.
        radius: largest distance of a match, in rows and in columns.
        count: number of matches for each patch, K, without the patch itself.
        phases: allowed shifts, modulo the step.
        selected: (C,) numbers of the band's reference patches for which to find matches.

    Returns:
        Numbers of the patches (C, K), the best first, and their mean squared differences (C, K). If there are fewer
        than K patches, the patch itself fills the rest, with a distance above all others.
    """
    allowed = [shift for phase in phases for shift in list_shifts(radius, band.step, phase)]
    row_of_shift = {shift: row for row, shift in enumerate(allowed)}
    distances = torch.empty(len(allowed) + 1, len(selected))  # the last row takes shift (0, 0), which is not allowed
    for dy, across, shift_distances in _iter_distances(band, radius, phases):
        distances[[row_of_shift.get((dy, dx), -1) for dx in across]] = shift_distances[:, selected]
    distances = distances[:-1]
    best, which = torch.topk(distances.T.contiguous(), min(count, len(allowed)), dim=1, largest=False)
    offsets = torch.tensor([dy * band.patches_across + dx for dy, dx in allowed])
    itself = band.references[selected][:, None]
    unmatched = best > _NO_MATCH
    return torch.where(unmatched, itself, itself + offsets[which]), torch.where(unmatched, _NO_MATCH, best)


def _iter_distances(band: Band, radius: int, phases: list[tuple[int, int]]) -> Iterator[tuple[int, list[int], Tensor]]:
    """Mean squared differences between the reference patches and shifted ones: one row of shifts at a time.

    A patch consists of whole cells of step x step pixels. The image is split into one image for each pixel of a cell.
    So sums over a patch need few additions, and all memory is read in order.

    Returns:
        Shifts by dy rows and by each of S columns, and their distances (S, R).
    """
    step, cells = band.step, band.size // band.step
    height, width = band.rows + cells - 1, (band.image.shape[1] - band.size) // step + cells
    reference_phases = _split_phases(band.image[band.first :], step)
    padded = functional.pad(band.image[None, None], (radius,) * 4, value=_PADDING_LEVEL)[0, 0]
    padded_phases = _split_phases(padded, step)
    reach = range(-radius, radius + 1)
    for y, x in phases:
        across = [dx for dx in reach if dx % step == x]
        for dy in (dy for dy in reach if dy % step == y):
            squares = torch.zeros(len(across), height, width)
            for a, b in product(range(step), repeat=2):
                top, row = divmod(radius + band.first + a + dy, step)
                left, column = divmod(radius + b + across[0], step)
                shifted = padded_phases[row, column][top : top + height, left:].unfold(1, width, 1)[:, : len(across)]
                difference = shifted.transpose(0, 1) - reference_phases[a, b][:height, :width]
                squares.addcmul_(difference, difference)
            sums = _window_sums(_window_sums(squares, 1, cells), 2, cells)
            yield dy, across, sums.flatten(1) / band.size**2


def _split_phases(image: Tensor, step: int) -> dict[tuple[int, int], Tensor]:
    """For each pixel (y, x) of a cell, the image of these pixels."""
    return {(y, x): image[y::step, x::step].contiguous() for y, x in product(range(step), repeat=2)}


def _window_sums(values: Tensor, axis: int, count: int) -> Tensor:
    """Sums of `count` neighbours along an axis."""
    length = values.shape[axis] - count + 1
    total = values.narrow(axis, 0, length).clone()
    for first in range(1, count):
        total += values.narrow(axis, first, length)
    return total
