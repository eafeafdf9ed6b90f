"""All ways to split each layer over some cores, as arrays with a row for each layer and a column for each split."""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from neuro_engine.geometry import Geometry, ceil_div
from neuro_engine.mapping.closed_form import Array, MappingSetup, Shape
from neuro_engine.mapping.split import halo_rows


class Grids(NamedTuple):
    """The splits that fit into some cores, and for each layer and split what the busiest core gets.

    Attributes:
        channels: parts by channels of each split.
        rows: parts by rows of each split.
        usable: False where a split has more parts than the layer.
        share: fraction of the layer's work.
        read: fraction of the layer's input.
        received: fraction of the layer's input that comes from other cores.
    """

    channels: Shape
    rows: Shape
    usable: NDArray[np.bool_]
    share: Array
    read: Array
    received: Array

    def holds_weights(self, weight_bytes: Sequence[float], chosen: Shape, setup: MappingSetup) -> bool:
        """Whether each core's parts of the weights and their gradients fit into its buffers, with these splits."""
        parts: list[int] = self.channels[chosen].tolist()
        return sum(size / count for size, count in zip(weight_bytes, parts, strict=True)) <= setup.buffer_bytes


@lru_cache(maxsize=64)
def list_grids(layers: tuple[tuple[Geometry, int], ...], cores: int) -> Grids:
    """The splits of layers, each with its grain. Those with most parts by channels come first."""
    units = np.array([[ceil_div(geometry.out_channels, grain)] for geometry, grain in layers])
    height = np.array([[geometry.out_size[0]] for geometry, _ in layers])
    halo = np.array([[halo_rows(geometry)] for geometry, _ in layers])
    most_channels, most_rows = min(cores, int(units.max())), int(height.max())
    splits = [(c, r) for c in range(most_channels, 0, -1) for r in range(1, min(most_rows, cores // c) + 1)]
    channels, rows = np.array(splits).T
    row_share = np.ceil(height / rows) / height
    read = np.where(rows == 1, 1.0, np.minimum(1.0, row_share + halo))
    usable = (channels <= units) & (rows <= height)
    return Grids(channels, rows, usable, np.ceil(units / channels) / units * row_share, read, read * (cores > 1))


def select_most_channels(grids: Grids, usable: NDArray[np.bool_]) -> NDArray[np.bool_]:
    """Of each layer's usable splits, those with the fewest copies of a weight."""
    most = np.where(usable, grids.channels, 0).max(axis=1, keepdims=True)
    selected: NDArray[np.bool_] = usable & (grids.channels == most)
    return selected
