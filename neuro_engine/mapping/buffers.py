"""Which layers keep their activations in the state buffers, and which splits leave room for them.

The first core of a replica has the largest part of every layer, so only its buffer is counted. A core holds the state
of its own neurons, and all inputs that it reads.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace
from functools import lru_cache
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from neuro_engine.geometry import Geometry
from neuro_engine.mapping.closed_form import Array, MappingSetup, Shape
from neuro_engine.mapping.grids import Grids, list_grids, select_most_channels
from neuro_engine.mapping.work import Activations

_OVERLAPPING: Final = 2
"""With room for so many micro-batches, FP of one overlaps BP of another."""


class LayerNeeds(NamedTuple):
    """What a layer asks of the buffers. `weight_bytes` includes the weights' gradients."""

    geometry: Geometry
    grain: int
    weight_bytes: float
    activations: Activations


class StateBuffer:
    """The fullest state buffer of a replica, for each split of each layer.

    Args:
        layers: the activations of each layer, for the whole batch.
        grids: the splits on the cores of a replica.
        setup: the chip, and the number of micro-batches.
        replicas: number of replicas, which share the micro-batches.
    """

    def __init__(self, layers: Sequence[Activations], grids: Grids, setup: MappingSetup, replicas: int = 1) -> None:
        inputs, state, streamed, samples, is_saved, lead = np.array(layers, float).T[:, :, None]
        self._bytes = np.ceil(samples / setup.micro_batches) * np.ceil(inputs * grids.read + state * grids.share)
        self._streamed = np.ceil(streamed[:, 0] / (setup.cores // replicas))
        self._is_saved = is_saved[:, 0]
        self._places = np.arange(len(layers))
        ahead = self._places[:, None] - self._places
        self._is_passing = (ahead >= 0) & (ahead <= lead) & (is_saved == 0)
        """Whether the input of a layer without BP (row) is in the buffer while FP computes a layer (column)."""
        self._size = setup.state_buffer_bytes
        self._turns = setup.micro_batches // replicas

    def find_smallest_splits(self, usable: NDArray[np.bool_]) -> Shape:
        """For each layer, the usable split that takes the least room."""
        chosen: Shape = np.where(usable, self._bytes, math.inf).argmin(axis=1)
        return chosen

    def count_fitting_layers(self, chosen: Shape, order: Shape) -> int:
        """How many layers from the start of `order` fit, beside the largest gradient of the others."""
        sizes = self._bytes[self._places, chosen]
        saved = np.cumsum((sizes * self._is_saved)[order])
        passing = np.cumsum((sizes[:, None] * self._is_passing)[order], axis=0).max(axis=1)
        later = np.append(self._streamed[order][1:], 0.0)
        streamed = np.maximum.accumulate(later[::-1])[::-1]
        fits = min(_OVERLAPPING, self._turns) * saved + passing + streamed <= self._size
        return int(np.flatnonzero(fits).max(initial=-1)) + 1

    def select_fitting_splits(self, usable: NDArray[np.bool_]) -> NDArray[np.bool_] | None:
        """Usable splits of which any choice fits: each layer may grow by the same factor. None if no choice fits."""
        least = self._bytes[self._places, self.find_smallest_splits(usable)]
        saved, passing = self._sum_bytes(least)
        room = self._size - self._streamed.max()
        for in_flight in (min(_OVERLAPPING, self._turns), 1):
            needed = in_flight * saved + passing
            if needed <= room:
                fitting: NDArray[np.bool_] = usable & (self._bytes * needed <= least[:, None] * room)
                return fitting
        return None

    def count_in_flight(self, chosen: Shape) -> int:
        """The number of micro-batches that have room at the same time."""
        saved, passing = self._sum_bytes(self._bytes[self._places, chosen])
        if not saved:
            return self._turns
        return int(min(self._turns, (self._size - self._streamed.max() - passing) / saved))

    def _sum_bytes(self, sizes: Array) -> tuple[float, float]:
        """The bytes that a micro-batch saves for BP, and the most bytes that only FP needs at one time."""
        return float(sizes @ self._is_saved), float((sizes @ self._is_passing).max())


@lru_cache(maxsize=64)
def choose_kept_layers(layers: tuple[LayerNeeds, ...], setup: MappingSetup, *, is_fixed: bool) -> frozenset[int]:
    """The positions of the layers that keep their activations: as many as any plan has room for.

    The smallest layers come first, and none is skipped. So a larger buffer keeps all that a smaller one keeps.

    Args:
        layers: at least one layer.
        setup: the chip, and the number of micro-batches.
        is_fixed: True if the step has these micro-batches in any case. Otherwise the cores must hold the weights.
    """
    activations = [layer.activations for layer in layers]
    order = np.argsort([each.inputs + each.state for each in activations], kind="stable")
    grids = list_grids(tuple((layer.geometry, layer.grain) for layer in layers), setup.cores)
    weights = [layer.weight_bytes for layer in layers]
    buffer = StateBuffer(activations, grids, setup)
    smallest = buffer.find_smallest_splits(grids.usable)
    if is_fixed or setup.micro_batches == 1 or grids.holds_weights(weights, smallest, setup):
        counts = [buffer.count_fitting_layers(smallest, order)]
    else:
        spread = buffer.find_smallest_splits(select_most_channels(grids, grids.usable))
        counts = [buffer.count_fitting_layers(spread, order) if grids.holds_weights(weights, spread, setup) else 0]
    if not is_fixed:
        whole_batch = StateBuffer(activations, grids, replace(setup, micro_batches=1))
        counts.append(whole_batch.count_fitting_layers(smallest, order))
    return frozenset(order[: max(counts)].tolist())
