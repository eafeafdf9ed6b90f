"""Follows the bytes in each core's state buffer through a schedule, independently of the plan's sums."""

from __future__ import annotations

import math
from collections.abc import Sequence

import numpy as np

from neuro_engine.mapping import LayerWork, Split, core_shares
from neuro_engine.mapping.closed_form import Array
from neuro_engine.mapping.split import halo_rows, split_evenly
from neuro_engine.schedule.graph import TaskGraph
from neuro_engine.trace import Engine


def find_buffer_peaks(graph: TaskGraph, starts: Sequence[float], ends: Sequence[float]) -> tuple[int, ...]:
    """The most bytes that each core holds at one time, from the tasks' times. Empty if no layer keeps anything."""
    if not any(layer.activations.is_kept for layer in graph.work):
        return ()
    peaks: list[int] = []
    for index, stage in enumerate(graph.mapping.stages):
        layers = graph.layers(index)
        pairs = zip(layers, stage.splits, strict=True)
        sizes = {layer: _count_core_bytes(graph.work[layer], split, stage.cores) for layer, split in pairs}
        streamed = math.ceil(max(graph.work[layer].activations.streamed for layer in layers) / stage.cores)
        for replica in range(stage.replicas):
            changes = [(0.0, True, np.full(stage.cores, float(streamed)))]
            for micro_batch in range(replica, graph.setup.micro_batches, stage.replicas):
                for layer, size in sizes.items():
                    first, last = _find_lifetime(graph, layer, micro_batch)
                    changes += [(starts[first], True, size), (ends[last], False, -size)]
            changes.sort(key=lambda change: change[:2])  # room that is freed can be taken in the same cycle
            peaks += np.cumsum([size for _, _, size in changes], axis=0).max(axis=0).astype(int).tolist()
    return tuple(peaks)


def _find_lifetime(graph: TaskGraph, layer: int, micro_batch: int) -> tuple[int, int]:
    """The task that writes the first of a layer's activations, and the task that reads the last."""
    activations = graph.work[layer].activations
    first = graph.task_index(Engine.FP, layer - activations.lead, micro_batch)
    if activations.is_saved:
        return first, graph.task_index(Engine.WG, layer, micro_batch)  # it ends with the first tile
    return first, graph.task_index(Engine.FP, layer, micro_batch, graph.setup.tiles - 1)


def _count_core_bytes(layer: LayerWork, split: Split, cores: int) -> Array:
    """The bytes of one micro-batch on each core of a replica."""
    shape, activations = layer.geometry, layer.activations
    rows = np.array(split_evenly(shape.out_size[0], split.rows) * split.channels)
    read = np.minimum(1.0, rows / shape.out_size[0] + halo_rows(shape))
    shares = np.array(core_shares(shape, split, layer.grain))
    sizes = np.zeros(cores)
    sizes[: split.cores] = np.round(activations.inputs * read + activations.state * shares)
    return math.ceil(activations.samples) * sizes
