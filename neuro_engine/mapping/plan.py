"""How a chip runs a training step, and how long that takes. Runs, sweeps and profiles all use this plan.

Every layer is split over the cores, by output channels and rows, and the layers take turns. The batch goes through them
whole. If the weights stay in the cores' buffers and no batch norm waits for the batch, it may go in micro-batches
instead: FP of one then overlaps BP and WG of another, and replicas of the network can share them. So no plan reads a
weight more often than `neuro_engine.cost.dram` counts.

The cycles come from a formula. `neuro_engine.schedule` simulates the same plan event by event.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, replace
from functools import lru_cache
from typing import Final, NamedTuple

import numpy as np

from neuro_engine.geometry import Geometry, ceil_div
from neuro_engine.mapping.closed_form import Array, MappingSetup, Shape, Work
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


class _Times(NamedTuple):
    """Cycles of each layer for one micro-batch on the busiest core or link. The last three are for the batch."""

    fp: Array
    bp: Array
    wg: Array
    spikes: Array
    gradients: Array
    fp_dram: Array
    bp_dram: Array
    wg_dram: Array
    ring: Array
    update: Array
    update_dram: Array


class _Layers:
    """The work of a batch as arrays with a row for each layer. It makes the plans."""

    def __init__(self, work: Work, setup: MappingSetup, waits_for_batch: bool) -> None:
        self._work, self._setup = work, setup
        self._shapes = tuple((layer.geometry, layer.grain) for layer in work)
        self._tiles = 1 if waits_for_batch else min(_MAX_TILES, max(layer.geometry.steps for layer in work))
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
        engines = fp * share, bp * share, wg * share
        closing = ring[at], update / (cores * replicas), self._dram[:, 3]
        times = _Times(*engines, spikes * received, gradients * received, dram[0], dram[1], dram[2], *closing)
        splits = tuple(map(Split, grids.channels[chosen].tolist(), grids.rows[chosen].tolist()))
        names, total = tuple(layer.name for layer in self._work), sum(layer.load for layer in self._work)
        mapping = CoreMapping((Stage(names, cores, total / micro_batches, replicas, splits),))
        return StepPlan(setup, mapping, _estimate_cycles(times, micro_batches // replicas, setup))


def _count_link_bytes(work: Work, inputs: tuple[int, ...], place: int) -> tuple[float, float, float]:
    """Bytes of the spikes that a layer reads, of their gradient, and of its weight gradients."""
    sources = [work[source].exchanged for source in inputs if source != place]
    gradients = max((source.gradients for source in sources), default=0.0)  # layers that are added up share it
    return sum(source.spikes for source in sources), gradients, work[place].exchanged.weight_gradients


def _estimate_cycles(times: _Times, turns: int, setup: MappingSetup) -> float:
    """Cycles of a step in which each replica has `turns` micro-batches.

    One micro-batch goes forwards and backwards. Each further one adds the time of the busiest engine, mesh or DRAM.
    """
    inside = 1 - 1 / setup.tiles
    trip = (1 - inside) * _time_handovers(times, setup) + (inside * _time_tiles(times, setup) if inside else 0.0)
    if turns == 1:
        return trip
    engines = [times.fp.sum(), times.bp.sum() + times.gradients.sum() / setup.tiles, times.wg.sum()]
    busiest = sum(engines) if setup.shared_engines else max(engines)
    mesh, dram = (times.spikes + times.gradients).sum(), (times.fp_dram + times.bp_dram + times.wg_dram).sum()
    return float(trip + (turns - 1) * max(busiest, mesh, dram))


def _time_tiles(times: _Times, setup: MappingSetup) -> float:
    """A trip whose tiles are all inside a layer: its engines, transfers and DRAM overlap, and the slowest counts."""
    arrays = times.bp + times.wg if setup.shared_engines else np.maximum(times.bp, times.wg)
    dram = times.bp_dram + times.wg_dram + times.update_dram
    forward = np.max([times.fp, times.spikes, times.fp_dram], axis=0)
    return float(forward.sum() + np.max([arrays, times.gradients + times.ring, dram, times.update], axis=0).sum())


def _time_handovers(times: _Times, setup: MappingSetup) -> float:
    """A trip whose tiles are all the last of a layer: the next layer waits for the transfer of the result.

    Meanwhile the DRAM moves the bytes of the next task. WG is one layer behind BP, and the update follows it.
    """
    slots = len(times.fp) + 1

    def place(values: Array, late: int) -> Array:
        placed = np.zeros(slots)
        placed[late : slots - 1 + late] = values
        return placed

    forward = np.maximum(place(times.fp, 1) + place(times.spikes, 0), place(times.fp_dram, 0))
    errors, wg = place(times.bp + times.gradients, 1), place(times.wg, 0)
    arrays = errors + wg if setup.shared_engines else np.maximum(errors, wg)
    dram = place(times.wg_dram + times.update_dram, 1)
    dram[2:] += times.bp_dram[:-1]
    mesh = place(times.gradients, 1) + place(times.ring, 0)
    backward = np.max([arrays, mesh, dram, place(times.update, 0)], axis=0)
    return float(forward.sum() + times.bp_dram[-1] + backward.sum())
