"""How a chip runs a training step, and how long that takes. Runs, sweeps and profiles all use this plan.

Every layer is split over the cores, by output channels and rows, and the layers take turns. The batch goes through them
whole. If the weights stay in the cores' buffers and no batch norm waits for the batch, it may go in micro-batches
instead: FP of one then overlaps BP and WG of another, and replicas of the network can share them. So no plan reads a
weight more often than `neuro_engine.cost.dram` counts.

The cycles come from `formula`. `neuro_engine.schedule` simulates the same plan event by event.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import lru_cache
from typing import Final, NamedTuple

import numpy as np

from neuro_engine.geometry import Geometry, ceil_div
from neuro_engine.mapping.closed_form import Array, MappingSetup, Shape, Work
from neuro_engine.mapping.formula import LayerTimes, time_forward, time_step
from neuro_engine.mapping.greedy import CoreMapping, Stage
from neuro_engine.mapping.split import Split, core_shares, halo_rows

_MAX_MICRO_BATCHES: Final = 16
"""More would gain at most 6 %, and leave the lanes of linear layers too few samples."""
_MAX_TILES: Final = 4


@dataclass(frozen=True, slots=True)
class StepPlan:
    """A training step on a chip.

    Attributes:
        setup: the chip, and the numbers of micro-batches and tiles.
        mapping: the cores of each layer.
        cycles: duration of the step by the formula.
    """

    setup: MappingSetup
    mapping: CoreMapping
    cycles: float


def plan_step(work: Work, setup: MappingSetup, batch: float, *, waits_for_batch: bool = False) -> StepPlan:
    """The fastest way to run a step.

    Args:
        work: at least one layer, with its work for the whole batch.
        setup: the chip. Its numbers of micro-batches and tiles are not used.
        batch: number of samples in the step.
        waits_for_batch: True if a batch norm needs all samples and time steps before a layer can fire.
    """
    layers = _Layers(work, setup, waits_for_batch)
    plans = [layers.plan(1, 1)]
    micro_batches = min(_MAX_MICRO_BATCHES, 2 ** int(math.log2(batch)))
    if micro_batches > 1 and not waits_for_batch:
        for replicas in _list_replicas(micro_batches, setup.cores):
            plan = layers.plan(micro_batches, replicas)
            if not layers.holds_weights(plan):
                plan = layers.plan(micro_batches, replicas, spreads_weights=True)
            if layers.holds_weights(plan):
                plans.append(plan)
    return min(plans, key=lambda plan: plan.cycles)


def plan_micro_batches(work: Work, setup: MappingSetup, *, waits_for_batch: bool = False) -> StepPlan:
    """The plan for the micro-batches of `setup`, whatever the weights need. A batch norm sees one micro-batch."""
    layers = _Layers(work, setup, waits_for_batch)
    plans = [layers.plan(setup.micro_batches, 1)]
    for replicas in _list_replicas(setup.micro_batches, setup.cores)[1:]:
        if layers.holds_weights(plan := layers.plan(setup.micro_batches, replicas)):
            plans.append(plan)
    return min(plans, key=lambda plan: plan.cycles)


def compute_core_cycles(work: Work, plan: StepPlan) -> tuple[float, ...]:
    """For each core that has a part of the plan, the cycles of its busiest engine and of its part of the update."""
    (stage,) = plan.mapping.stages
    cycles = np.zeros((stage.cores, 3))
    for layer, split in zip(work, stage.splits, strict=True):
        cycles[: split.cores] += np.outer(core_shares(layer.geometry, split, layer.grain), layer.cycles[:3])
    busiest = cycles.sum(axis=1) if plan.setup.shared_engines else cycles.max(axis=1)
    update = sum(layer.cycles.update for layer in work) / stage.cores
    return tuple(((busiest + update) / stage.replicas).tolist()) * stage.replicas


class PredictionTimer:
    """The cycles of `plan_step` for FP of one sample, quickly, if only the layers' own cycles change."""

    def __init__(self, work: Work, setup: MappingSetup, *, waits_for_batch: bool = False) -> None:
        grids = _list_grids(tuple((layer.geometry, layer.grain) for layer in work), setup.cores)
        self._tiles = _count_tiles(work, waits_for_batch)
        self._dram = [layer.dram_bytes.fp / setup.dram_bytes_per_cycle for layer in work]
        self._splits: list[list[tuple[float, float]]] = []
        """Each layer's share and transfer time, for the splits that no other one beats in both."""
        for place, layer in enumerate(work):
            spikes = _count_link_bytes(work, layer.inputs, place)[0] / setup.link_bytes_per_cycle
            usable = grids.unusable[place] == 0
            best: list[tuple[float, float]] = []
            for share, received in sorted(zip(grids.share[place, usable], grids.received[place, usable], strict=True)):
                if not best or spikes * received < best[-1][1]:
                    best.append((float(share), float(spikes * received)))
            self._splits.append(best)

    def time(self, cycles: Sequence[float]) -> float:
        """The cycles on the whole chip, from those of each layer on one core."""
        times = []
        for load, splits, dram in zip(cycles, self._splits, self._dram, strict=True):
            _, share, transfer = min([(load * share + transfer, share, transfer) for share, transfer in splits])
            times.append(LayerTimes(load * share, transfer, dram))
        return time_forward(times, self._tiles)


def _count_tiles(work: Work, waits_for_batch: bool) -> int:
    return 1 if waits_for_batch else min(_MAX_TILES, max((layer.geometry.steps for layer in work), default=1))


def _list_replicas(micro_batches: int, cores: int) -> list[int]:
    """The numbers of replicas that all get equally many micro-batches."""
    return [count for count in range(1, min(micro_batches, cores, _MAX_MICRO_BATCHES) + 1) if not micro_batches % count]


class _Grids(NamedTuple):
    """The splits that fit into some cores, and for each layer and split what the busiest core gets.

    Attributes:
        channels: parts by channels of each split.
        rows: parts by rows of each split.
        unusable: infinite where a split has more parts than the layer, otherwise 0.
        share: fraction of the layer's work.
        received: fraction of the layer's input that comes from other cores.
    """

    channels: Shape
    rows: Shape
    unusable: Array
    share: Array
    received: Array


@lru_cache(maxsize=64)
def _list_grids(layers: tuple[tuple[Geometry, int], ...], cores: int) -> _Grids:
    """The splits of layers, each with its grain. Those with most parts by channels come first."""
    units = np.array([[ceil_div(geometry.out_channels, grain)] for geometry, grain in layers])
    height = np.array([[geometry.out_size[0]] for geometry, _ in layers])
    halo = np.array([[halo_rows(geometry)] for geometry, _ in layers])
    most_channels, most_rows = min(cores, int(units.max())), int(height.max())
    splits = [(c, r) for c in range(most_channels, 0, -1) for r in range(1, min(most_rows, cores // c) + 1)]
    channels, rows = np.array(splits).T
    row_share = np.ceil(height / rows) / height
    read = np.where(rows == 1, 1.0, np.minimum(1.0, row_share + halo))
    unusable = np.where((channels > units) | (rows > height), math.inf, 0.0)
    return _Grids(channels, rows, unusable, np.ceil(units / channels) / units * row_share, read * (cores > 1))


class _Layers:
    """The work of a batch as arrays with a row for each layer. It makes the plans."""

    def __init__(self, work: Work, setup: MappingSetup, waits_for_batch: bool) -> None:
        self._work, self._setup = work, setup
        self._shapes = tuple((layer.geometry, layer.grain) for layer in work)
        self._tiles = _count_tiles(work, waits_for_batch)
        self._cycles = np.array([layer.cycles for layer in work])
        self._dram = np.array([layer.dram_bytes for layer in work]) / setup.dram_bytes_per_cycle
        self._links = np.array([_count_link_bytes(work, layer.inputs, place) for place, layer in enumerate(work)])
        self._links /= setup.link_bytes_per_cycle

    def holds_weights(self, plan: StepPlan) -> bool:
        """Whether each core's parts of the weights and their gradients fit into its buffers."""
        pairs = zip(self._work, plan.mapping.stages[0].splits, strict=True)
        return sum(layer.resident.bytes / split.channels for layer, split in pairs) <= self._setup.buffer_bytes

    def plan(self, micro_batches: int, replicas: int, *, spreads_weights: bool = False) -> StepPlan:
        """Give each layer the split with the fewest cycles, or with `spreads_weights` the fewest copies of a weight."""
        setup, cores = (
            replace(self._setup, micro_batches=micro_batches, tiles=self._tiles),
            self._setup.cores // replicas,
        )
        grids = _list_grids(self._shapes, cores)
        fp, bp, wg, update = self._cycles.T
        spikes, gradients, weight_gradients = self._links.T
        members = grids.rows * replicas
        # Each member of a ring of n sends, and receives, 2 (n - 1) / n of the bytes.
        ring = np.outer(weight_gradients, 2 * (members - 1) / members / grids.channels)
        if setup.shared_engines:
            load = fp + bp + wg
        elif micro_batches > replicas:
            load = self._cycles[:, :3].max(axis=1)
        else:
            load = fp + np.maximum(bp, wg)
        cycles = (load[:, None] * grids.share + (spikes + gradients)[:, None] * grids.received) / replicas + ring
        cycles += grids.unusable
        if spreads_weights:
            most = np.where(np.isfinite(cycles), grids.channels, 0).max(axis=1, keepdims=True)
            cycles[grids.channels < most] = math.inf
        chosen = cycles.argmin(axis=1)
        at = np.arange(len(chosen)), chosen
        share, received = grids.share[at] / micro_batches, grids.received[at] / micro_batches
        dram = self._dram.T * replicas / micro_batches  # the replicas want the DRAM at the same time
        forward = fp * share, spikes * received, dram[0]
        backward = bp * share, gradients * received, dram[1], wg * share, dram[2]
        closing = ring[at], update / (cores * replicas), self._dram[:, 3]
        times = [LayerTimes(*row) for row in np.array([*forward, *backward, *closing]).T.tolist()]
        splits = tuple(map(Split, grids.channels[chosen].tolist(), grids.rows[chosen].tolist()))
        names, total = tuple(layer.name for layer in self._work), sum(layer.load for layer in self._work)
        mapping = CoreMapping((Stage(names, cores, total / micro_batches, replicas, splits),))
        return StepPlan(setup, mapping, time_step(times, micro_batches // replicas, setup))


def _count_link_bytes(work: Work, inputs: tuple[int, ...], place: int) -> tuple[float, float, float]:
    """Bytes of the spikes that a layer reads, of their gradient, and of its weight gradients."""
    sources = [work[source].exchanged for source in inputs if source != place]
    gradients = max((source.gradients for source in sources), default=0.0)  # layers that are added up share it
    return sum(source.spikes for source in sources), gradients, work[place].exchanged.weight_gradients
