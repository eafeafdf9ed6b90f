"""Places the cores of the stages on the mesh, and finds which cores exchange spikes and gradients."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from functools import lru_cache
from itertools import accumulate
from math import lcm

import numpy as np

from neuro_engine.mapping.closed_form import Array, Work
from neuro_engine.mapping.greedy import CoreMapping, Stage
from neuro_engine.mapping.split import Split, core_shares, halo_rows, row_spans


@dataclass(frozen=True, slots=True)
class Flow:
    """A part of a layer's output on one core, and the cores that read it. Its gradient takes the same way back.

    Attributes:
        producer: the core, by its position in the mapping.
        consumers: the other cores that read this part, or compute a part of its gradient.
        fraction: size of the part, as a fraction of the layer's output.
    """

    producer: int
    consumers: tuple[int, ...]
    fraction: float


def first_cores(mapping: CoreMapping) -> tuple[int, ...]:
    """The first core of each stage. Cores are numbered by stage, then by replica, then by position in the grid."""
    return tuple(accumulate((stage.cores * stage.replicas for stage in mapping.stages[:-1]), initial=0))


def find_flows(work: Work, mapping: CoreMapping, source: int, target: int, micro_batch: int) -> tuple[Flow, ...]:
    """What layer `target` reads of layer `source`, in the replicas that process the micro-batch.

    Args:
        work: the layers.
        mapping: a mapping with splits.
        source: position of the layer that fires.
        target: position of the layer that reads.
        micro_batch: number of the micro-batch. It decides which replicas are used.
    """
    (first_a, split_a), (first_b, split_b) = (
        first_core_of_layer(mapping, place, micro_batch) for place in (source, target)
    )
    halo = halo_rows(work[target].geometry) / 2 if split_b.rows > 1 else 0.0
    return tuple(
        Flow(first_a + core, readers, fraction)
        for core, parts, fraction in _readers_by_core(work, source, target, split_a, split_b, halo)
        if (readers := tuple(first_b + reader for reader in parts if first_b + reader != first_a + core))
    )


def first_core_of_layer(mapping: CoreMapping, place: int, micro_batch: int) -> tuple[int, Split]:
    """The first core of a layer in the replica that processes the micro-batch, and the layer's grid."""
    index, position = locate_layers(mapping)[place]
    stage = mapping.stages[index]
    return first_cores(mapping)[index] + stage.cores * (micro_batch % stage.replicas), stage.splits[position]


@lru_cache(maxsize=256)
def locate_layers(mapping: CoreMapping) -> tuple[tuple[int, int], ...]:
    """For each layer, its stage and its position in that stage."""
    return tuple((index, place) for index, stage in enumerate(mapping.stages) for place in range(len(stage.layers)))


def _readers_by_core(
    work: Work, source: int, target: int, split_a: Split, split_b: Split, halo: float
) -> Iterator[tuple[int, list[int], float]]:
    """For each core of the source: the target's cores that read the same rows, and the fraction of the output."""
    spans_a, spans_b = row_spans(work[source].geometry, split_a), row_spans(work[target].geometry, split_b)
    shares = core_shares(work[source].geometry, split_a, work[source].grain)
    working = core_shares(work[target].geometry, split_b, work[target].grain)
    for core, share in enumerate(shares):
        start, end = spans_a[core % split_a.rows]
        for row, (low, high) in enumerate(spans_b):
            common = min(end, high + halo) - max(start, low - halo)
            readers = [reader for reader in range(row, split_b.cores, split_b.rows) if working[reader]]
            if share and common > 0:
                yield core, readers, share * common / (end - start)


def place_cores(work: Work, mapping: CoreMapping, rows: int, columns: int) -> tuple[int, ...]:
    """Choose a node of the mesh for each core so that bytes travel over few links.

    Cores start along a snake, row after row, so that neighbours in the pipeline are neighbours on the mesh. If there
    are more cores than nodes, as few cores as possible share a node. Then the pair of cores whose swap reduces bytes
    times links most is swapped, until no swap helps (steepest descent). Each reader counts with its own route, although
    multicast packets share links.
    """
    cores_per_node = max(1, -(-mapping.cores // (rows * columns)))
    node = np.repeat(np.arange(rows * columns), cores_per_node)
    row, column = np.divmod(node, columns)
    hops = np.abs(row[:, None] - row) + np.abs(column[:, None] - column)
    order = np.lexsort((np.where(row % 2, -column, column), row))
    bytes_ = _exchanged_bytes(work, mapping, len(node))
    for _ in range(4 * len(node)):
        distances = hops[order][:, order]
        reached = bytes_ @ distances
        own = np.diagonal(reached)
        gain = own[:, None] + own - reached - reached.T - 2 * bytes_ * distances
        a, b = np.unravel_index(np.argmax(gain), gain.shape)
        if gain[a, b] <= 1e-9 * own.sum():
            break
        order[[a, b]] = order[[b, a]]
    return tuple(int(at) for at in node[order][: mapping.cores])


def _exchanged_bytes(work: Work, mapping: CoreMapping, places: int) -> Array:
    """Mean number of bytes that each pair of cores exchanges for one micro-batch. The matrix is symmetric."""
    between = np.zeros((places, places))
    for target, layer in enumerate(work):
        for source in layer.inputs:
            moved = work[source].exchanged.spikes + work[source].exchanged.gradients
            pairs = replica_pairs(mapping, source, target)
            for micro_batch in range(pairs):
                for flow in find_flows(work, mapping, source, target, micro_batch):
                    between[flow.producer, list(flow.consumers)] += moved * flow.fraction / pairs
    return between + between.T


def replica_pairs(mapping: CoreMapping, source: int, target: int) -> int:
    """Number of micro-batches after which the same replicas of two layers work together again."""
    stages: list[Stage] = [mapping.stages[locate_layers(mapping)[place][0]] for place in (source, target)]
    return lcm(*(stage.replicas for stage in stages))
