"""The closed form that the search minimises: the cycles of a batch on a pipeline of stages.

A micro-batch passes each stage forwards and backwards. The FP, BP and WG engines of a stage and its port to the network
on chip work on different micro-batches at the same time. For M equal micro-batches this is a flow shop. Its time is the
sum of all its steps plus M - 1 times the longest step: `fill + steady`. The fill is a sum over the stages, the steady
part is that of the slowest stage.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from functools import lru_cache

import numpy as np
from numpy.typing import NDArray

from neuro_engine.chip import Chip
from neuro_engine.chip.schema import Engines
from neuro_engine.mapping.greedy import CoreMapping, Stage
from neuro_engine.mapping.split import Split, input_fraction, largest_core_share
from neuro_engine.mapping.work import LayerWork

Array = NDArray[np.float64]
Shape = NDArray[np.int_]
Work = tuple[LayerWork, ...]


@dataclass(frozen=True, slots=True)
class MappingSetup:
    """The properties of the chip that matter for the mapping, and how a batch runs.

    Attributes:
        cores: cores of the chip.
        micro_batches: number of micro-batches in a batch.
        tiles: number of parts of the time steps. A layer starts a part when the layers that it reads have finished it.
        link_bytes_per_cycle: bytes that a core can send, and receive, in one cycle.
        dram_bytes_per_cycle: bytes that the DRAM moves in one cycle for all cores.
        buffer_bytes: size of a core's buffers for weights and weight gradients.
        shared_engines: True if FP, BP and WG of a core take turns on one array, BP and WG layer by layer.
        state_buffer_bytes: size of a core's buffer for activations.

    Raises:
        ValueError: if a number is not positive.
    """

    cores: int
    micro_batches: int
    tiles: int = 1
    link_bytes_per_cycle: float = math.inf
    dram_bytes_per_cycle: float = math.inf
    buffer_bytes: float = math.inf
    shared_engines: bool = False
    state_buffer_bytes: float = math.inf

    def __post_init__(self) -> None:
        counts = {"core": self.cores, "micro-batch": self.micro_batches, "tile": self.tiles}
        for name, count in counts.items():
            if count < 1:
                raise ValueError(f"expected at least one {name}, got {count}")
        rates = self.link_bytes_per_cycle, self.dram_bytes_per_cycle, self.buffer_bytes
        if not all(rate > 0 for rate in rates):
            raise ValueError(f"expected link, DRAM and buffer sizes above 0 bytes, got {rates}")

    @classmethod
    def of(cls, chip: Chip, micro_batches: int, tiles: int = 1) -> MappingSetup:
        """The setup for a batch on a chip. Bytes per cycle follow from its links, DRAM and clock."""
        return cls(
            chip.cores.count,
            micro_batches,
            tiles,
            chip.noc.flit_bits / 8 * chip.noc.flits_per_cycle * chip.noc.speed(chip.clock),
            chip.dram.bandwidth_bytes_per_s * chip.dram.efficiency / chip.clock.frequency_hz,
            chip.memory.weight_buffer_bytes + chip.memory.weight_gradient_buffer_bytes,
            chip.cores.engines is Engines.SHARED,
            chip.memory.state_buffer_bytes,
        )


@dataclass(frozen=True, slots=True)
class CycleEstimate:
    """Cycles of a batch.

    Attributes:
        fill: cycles of one micro-batch through all stages, forwards and backwards.
        steady: cycles of the slowest stage beyond its part of the fill, with its sum of weight gradients and its
            update.
        refetch: cycles in which the DRAM moves weights and their gradients that do not fit the buffers.
    """

    fill: float
    steady: float
    refetch: float

    @property
    def cycles(self) -> float:
        """Cycles from the start of the first micro-batch to the last update. The DRAM works at the same time."""
        return self.fill + max(self.steady, self.refetch)


@dataclass(frozen=True, slots=True)
class StageCosts:
    """The cost of each possible stage: arrays over first layer, last layer and shape.

    Attributes:
        shapes: cores of a replica and number of replicas, in the order of their product.
        fill: cycles that the stage adds to the fill; infinite if the last layer comes before the first.
        steady: cycles that the stage takes beyond its fill.
        refetch: cycles of the DRAM.
    """

    shapes: tuple[tuple[int, int], ...]
    fill: Array
    steady: Array
    refetch: Array


def estimate_cycles(work: Work, mapping: CoreMapping, setup: MappingSetup) -> CycleEstimate:
    """Cycles of a batch in closed form.

    Args:
        work: the layers.
        mapping: the cores of each layer, from `search` or `greedy`.
        setup: the chip and how the batch runs.
    """
    if not work:
        return CycleEstimate(0.0, 0.0, 0.0)
    costs = stage_costs(work, setup)
    first, fill, steady, refetch = 0, 0.0, 0.0, 0.0
    for stage in mapping.stages:
        at = first, first + len(stage.layers) - 1, costs.shapes.index((stage.cores, stage.replicas))
        fill += float(costs.fill[at])
        steady = max(steady, float(costs.steady[at]))
        refetch += float(costs.refetch[at])
        first += len(stage.layers)
    return CycleEstimate(fill, steady, refetch)


def build_stage(work: Work, cores: int, replicas: int, setup: MappingSetup) -> Stage:
    """A stage with the layers `work`, each with its best split."""
    load = sum(layer.load for layer in work)
    splits = tuple(best_split(layer, cores, setup) for layer in work)
    return Stage(tuple(layer.name for layer in work), cores, load, replicas, splits)


@lru_cache(maxsize=8192)
def best_split(layer: LayerWork, cores: int, setup: MappingSetup) -> Split:
    """The grid of `cores` cores on which the layer takes the fewest cycles for a micro-batch.

    If a layer is split by rows, its cores read less input but share weights, and must sum up their gradients once per
    batch. The cycles are the sum of four parts: the slowest engine of the busiest core, its input and output, a
    micro-batch's part of that sum, and the DRAM if the layer alone does not fit. Of equal grids the one with the most
    parts by channels is chosen.
    """

    def cycles(split: Split) -> float:
        moved = (layer.exchanged.spikes + layer.exchanged.gradients) * input_fraction(layer.geometry, split)
        ring = 2 * (split.rows - 1) / split.rows * layer.exchanged.weight_gradients / split.channels
        share = largest_core_share(layer.geometry, split, layer.grain)
        refetched = refetch_fraction(layer.resident.bytes / split.channels, setup) * sum(layer.resident.refetched)
        return (
            layer.load * share
            + (moved + ring / setup.micro_batches) / setup.link_bytes_per_cycle
            + refetched * split.rows / setup.dram_bytes_per_cycle
        )

    grids = (Split(cores // rows, rows) for rows in range(1, cores + 1) if cores % rows == 0)
    return min(grids, key=cycles)


def refetch_fraction(resident_bytes: float, setup: MappingSetup) -> float:
    """The fraction of a core's weights and weight gradients that does not fit its buffers, from 0 to 1."""
    return 1 - setup.buffer_bytes / resident_bytes if resident_bytes > setup.buffer_bytes else 0.0


@lru_cache(maxsize=16)
def stage_costs(work: Work, setup: MappingSetup) -> StageCosts:
    """The costs of every run of layers on every possible number of cores and replicas."""
    cores = range(1, setup.cores + 1)
    shapes = tuple((total // n, n) for total in cores for n in range(1, total + 1) if total % n == 0)
    splits = [[best_split(layer, k, setup) for k in cores] for layer in work]
    fill, pace, last = _trip_cycles(work, splits, setup)
    replica_cores, replicas = np.array(shapes).T
    rounds = -(-setup.micro_batches // replicas) - 1
    end = _sum_over_runs(_closing_cycles(work, splits, replica_cores, replicas, setup))
    steady = rounds * pace[:, :, replica_cores - 1] + last[:, :, replica_cores - 1] + end
    return StageCosts(
        shapes, fill[:, :, replica_cores - 1], steady, _refetch_cycles(work, splits, setup)[:, :, replica_cores - 1]
    )


def _trip_cycles(work: Work, splits: list[list[Split]], setup: MappingSetup) -> tuple[Array, Array, Array]:
    """One micro-batch in a stage of one replica, as arrays (first, last, cores).

    Returns:
        Cycles until the next stage can start and, on the way back, the stage before. Cycles until the next micro-batch
        has come as far. Cycles until the micro-batch has left, beyond the first value.
    """
    share = np.array(
        [
            [largest_core_share(layer_work.geometry, split, layer_work.grain) for split in row]
            for layer_work, row in zip(work, splits, strict=True)
        ]
    )
    fp, bp, wg = (share * np.array([[layer_work.cycles[engine]] for layer_work in work]) for engine in range(3))
    (received, sent), (received_inside, sent_inside) = _port_cycles(work, splits, setup)
    forward, backward, weights = _sum_over_runs(fp), _sum_over_runs(bp), _sum_over_runs(wg)
    if setup.tiles == 1:  # with more tiles, the first tiles are sent while the last are computed
        forward, backward = forward + received_inside, backward + sent_inside
    # A stage works layer by layer and tile by tile. The next stage can start with the first tile of the last layer.
    last = (1 - 1 / setup.tiles) * (fp[None, :] + bp[:, None])
    fill = forward + backward - last + (received + sent) / setup.tiles
    if setup.shared_engines:
        fill += weights - wg[:, None]  # BP of the first layer runs after WG of the others
    fill[0] += wg[0] / setup.tiles  # no later work hides the last WG
    fill[np.tril_indices(len(work), -1)] = math.inf
    arrays = [forward + backward + weights] if setup.shared_engines else [forward, backward, weights]
    return fill, np.maximum.reduce([*arrays, received + received_inside, sent + sent_inside]), last


def _sum_over_runs(values: Array) -> Array:
    """Sums over runs of layers: from values (layer, x) to sums (first, last, x)."""
    layers = len(values)
    inside = np.arange(layers)[:, None] <= np.arange(layers)
    return np.cumsum(np.where(inside[:, :, None], values, 0.0), axis=1)


def _port_cycles(work: Work, splits: list[list[Split]], setup: MappingSetup) -> tuple[Array, Array]:
    """Cycles in which a core's port receives spikes and sends gradients: two arrays of (first, last, cores) each.

    Returns:
        The cycles for layers in other stages, from which a core reads everything it needs. The cycles for layers in its
        own stage, from which it reads everything but its own part.
    """
    layers, cores = len(work), len(splits[0])
    outside, inside = np.zeros((2, 2, layers, layers, cores))
    others = 1 - 1 / np.arange(1, cores + 1)
    for place, layer in enumerate(work):
        fraction = np.array([input_fraction(layer.geometry, split) for split in splits[place]])
        cycles = fraction / setup.link_bytes_per_cycle
        for source in layer.inputs:
            inside[0, : source + 1, place] += work[source].exchanged.spikes * cycles * others
            outside[0, source + 1 : place + 1, place] += work[source].exchanged.spikes * cycles
        if layer.inputs:  # layers that are added up share one gradient, which goes to each stage once
            size = max(work[source].exchanged.gradients for source in layer.inputs)
            inside[1, : max(layer.inputs) + 1, place] = size * cycles * others
            outside[1, min(layer.inputs) + 1 : place + 1, place] = size * cycles
    return np.cumsum(outside, axis=2), np.cumsum(inside, axis=2)


def _refetch_cycles(work: Work, splits: list[list[Split]], setup: MappingSetup) -> Array:
    """Cycles in which the DRAM moves weights that do not fit the buffers, for one batch: (first, last, cores).

    A core with parts of several layers keeps the same fraction of each. Cores that share weights have a copy each.
    """
    channels = np.array([[split.channels for split in row] for row in splits])
    resident = _sum_over_runs(np.array([[layer.resident.bytes] for layer in work]) / channels)
    refetched = _sum_over_runs(np.array([[sum(layer.resident.refetched)] for layer in work]) / channels)
    fraction = np.maximum(0.0, 1 - setup.buffer_bytes / np.maximum(resident, 1.0))
    moved: Array = setup.micro_batches * np.arange(1, len(splits[0]) + 1) * fraction * refetched
    return moved / setup.dram_bytes_per_cycle


def _closing_cycles(
    work: Work, splits: list[list[Split]], replica_cores: Shape, replicas: Shape, setup: MappingSetup
) -> Array:
    """Cycles after a batch, to sum the weight gradients over cores that share them and to update: (layer, shape)."""
    channels = np.array([[split.channels for split in row] for row in splits])[:, replica_cores - 1]
    members = np.array([[split.rows for split in row] for row in splits])[:, replica_cores - 1] * replicas
    summed = np.array([[layer.exchanged.weight_gradients] for layer in work]) / channels
    # Each member of a ring of n sends, and receives, 2 (n - 1) / n of the bytes.
    ring: Array = 2 * (members - 1) / members * summed / setup.link_bytes_per_cycle
    update: Array = np.array([[layer.cycles.update] for layer in work]) / (replica_cores * replicas)
    return ring + update
