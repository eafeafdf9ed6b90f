"""Splits one layer over the cores of a stage, by whole output channels and whole output rows."""

from __future__ import annotations

from itertools import accumulate, pairwise
from typing import NamedTuple

from neuro_engine.geometry import Geometry


class Split(NamedTuple):
    """A layer on a grid of cores. Core `i * rows + j` has part i of the output channels and part j of the rows."""

    channels: int
    rows: int

    @property
    def cores(self) -> int:
        """Number of cores in the grid."""
        return self.channels * self.rows


def split_evenly(count: int, part_count: int) -> tuple[int, ...]:
    """Split `count` units into `part_count` parts, as evenly as whole units allow, the larger parts first."""
    return tuple(count // part_count + (part < count % part_count) for part in range(part_count))


def row_spans(geometry: Geometry, split: Split) -> tuple[tuple[float, float], ...]:
    """First and last row of each part, as fractions of the output's height, from 0 to 1."""
    rows = geometry.out_size[0]
    return tuple(
        (start / rows, end / rows) for start, end in pairwise(accumulate(split_evenly(rows, split.rows), initial=0))
    )


def core_shares(geometry: Geometry, split: Split, grain: int = 1) -> tuple[float, ...]:
    """The fraction of the layer's work on each core of the grid. The fractions add up to 1.

    Args:
        geometry: the layer.
        split: its grid.
        grain: number of output channels that a core computes at the same time. Channels are split in groups of this
            size.
    """
    units, rows = -(-geometry.out_channels // grain), geometry.out_size[0]
    return tuple(
        part * height / (units * rows)
        for part in split_evenly(units, split.channels)
        for height in split_evenly(rows, split.rows)
    )


def largest_core_share(geometry: Geometry, split: Split, grain: int = 1) -> float:
    """The largest of `core_shares`."""
    units, rows = -(-geometry.out_channels // grain), geometry.out_size[0]
    return -(-units // split.channels) * -(-rows // split.rows) / (units * rows)


def input_fraction(geometry: Geometry, split: Split) -> float:
    """The fraction of its input that a core reads. If split by rows, that is its rows and a margin for the kernel."""
    if split.rows == 1:
        return 1.0
    rows = geometry.out_size[0]
    return min(1.0, -(-rows // split.rows) / rows + halo_rows(geometry))


def halo_rows(geometry: Geometry) -> float:
    """Rows of input that a core reads beyond its own rows, on both sides together, as a fraction of the height."""
    return (geometry.kernel[0] - 1) / geometry.in_size[0]
