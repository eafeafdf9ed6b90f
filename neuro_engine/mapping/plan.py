"""How a chip runs a training step, and how long that takes. Runs, sweeps and profiles all use this plan.

Every layer is split over the cores, by output channels and rows, and the layers take turns. The batch goes through them
whole. If the weights stay in the cores' buffers and no batch norm waits for the batch, it may go in micro-batches
instead: FP of one then overlaps BP and WG of another, and replicas of the network can share them. So no plan reads a
weight more often than `neuro_engine.cost.dram` counts. Each plan has room for the activations that the layers keep,
which limits its splits, its replicas and its micro-batches in flight.

The cycles come from `formula`. `neuro_engine.schedule` simulates the same plan event by event.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto
from functools import lru_cache
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from neuro_engine.geometry import Geometry
from neuro_engine.mapping.buffers import StateBuffer
from neuro_engine.mapping.closed_form import Array, MappingSetup, Shape, Work
from neuro_engine.mapping.formula import LayerTimes, time_forward, time_step
from neuro_engine.mapping.greedy import CoreMapping, Stage
from neuro_engine.mapping.grids import Grids, list_grids, select_most_channels
from neuro_engine.mapping.split import Split, core_shares
from neuro_engine.mapping.work import Activations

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
        in_flight: number of micro-batches that a replica has room for; None if they take no room.
    """

    setup: MappingSetup
    mapping: CoreMapping
    cycles: float
    in_flight: int | None = None


def count_micro_batches(batch: float, *, waits_for_batch: bool) -> int:
    """The number of micro-batches that `plan_step` tries beside the whole batch."""
    return 1 if waits_for_batch else min(_MAX_MICRO_BATCHES, 1 << int(math.log2(batch)))


def plan_step(work: Work, setup: MappingSetup, batch: float, *, waits_for_batch: bool = False) -> StepPlan:
    """The fastest way to run a step.

    Args:
        work: at least one layer, with its work for the whole batch.
        setup: the chip. Its numbers of micro-batches and tiles are not used.
        batch: number of samples in the step.
        waits_for_batch: True if a batch norm needs all samples and time steps before a layer can fire.

    Raises:
        ValueError: if no plan has room for the layers' activations.
    """
    layers = _Layers(work, setup, waits_for_batch)
    plans = [layers.plan(1, 1, _Weights.ANYWHERE)]
    micro_batches = count_micro_batches(batch, waits_for_batch=waits_for_batch)
    if micro_batches > 1:
        for replicas in _list_replicas(micro_batches, setup.cores):
            plans.append(layers.plan(micro_batches, replicas, _Weights.SPREAD))
    return _choose_fastest(plans, setup)


def plan_micro_batches(work: Work, setup: MappingSetup, *, waits_for_batch: bool = False) -> StepPlan:
    """The plan for the micro-batches of `setup`, whatever the weights need. A batch norm sees one micro-batch."""
    layers = _Layers(work, setup, waits_for_batch)
    plans = [layers.plan(setup.micro_batches, 1, _Weights.ANYWHERE)]
    for replicas in _list_replicas(setup.micro_batches, setup.cores)[1:]:
        plans.append(layers.plan(setup.micro_batches, replicas, _Weights.HELD))
    return _choose_fastest(plans, setup)


def _choose_fastest(plans: Sequence[StepPlan | None], setup: MappingSetup) -> StepPlan:
    if not any(plans):
        raise ValueError(f"the activations do not fit state buffers of {setup.state_buffer_bytes} bytes: keep fewer")
    return min((plan for plan in plans if plan), key=lambda plan: plan.cycles)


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
        shapes = tuple((layer.geometry, layer.grain) for layer in work)
        grids = list_grids(shapes, setup.cores)
        choices = _list_choices(shapes, tuple(layer.activations for layer in work), setup, 1)
        self._tiles = _count_tiles(work, waits_for_batch)
        self._dram = [layer.dram_bytes.fp / setup.dram_bytes_per_cycle for layer in work]
        self._splits: list[list[tuple[float, float]]] = []
        """Each layer's share and transfer time, for the splits that no other one beats in both."""
        for place, layer in enumerate(work):
            spikes = _count_link_bytes(work, layer.inputs, place)[0] / setup.link_bytes_per_cycle
            usable = (choices.fitting if choices else grids.usable)[place]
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


class _Choices(NamedTuple):
    """The splits that leave room for the activations, and those of them with the fewest copies of a weight."""

    fitting: NDArray[np.bool_]
    spread: NDArray[np.bool_]
    buffer: StateBuffer | None = None


@lru_cache(maxsize=64)
def _list_choices(
    shapes: tuple[tuple[Geometry, int], ...], activations: tuple[Activations, ...], setup: MappingSetup, replicas: int
) -> _Choices | None:
    """None if the activations do not fit. The result is the same in each round of a run."""
    grids = list_grids(shapes, setup.cores // replicas)
    most_channels = select_most_channels(grids, grids.usable)
    if not any(each.is_kept for each in activations):
        return _Choices(grids.usable, most_channels)
    buffer = StateBuffer(activations, grids, setup, replicas)
    fitting = buffer.select_fitting_splits(grids.usable)
    if fitting is None:
        return None
    spread = buffer.select_fitting_splits(most_channels)
    return _Choices(fitting, select_most_channels(grids, fitting) if spread is None else spread, buffer)


class _Weights(Enum):
    """What a plan demands of the weights."""

    ANYWHERE = auto()
    HELD = auto()
    """The cores hold them with the fastest splits."""
    SPREAD = auto()
    """The cores hold them, if necessary with the splits that have the fewest copies of a weight."""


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

    def _choose_splits(self, cycles: Array, grids: Grids, choices: _Choices, weights: _Weights) -> Shape | None:
        """For each layer, the split with the fewest cycles that the buffers allow."""
        weight_bytes = [layer.resident.bytes for layer in self._work]
        chosen: Shape = np.where(choices.fitting, cycles, math.inf).argmin(axis=1)
        if weights is _Weights.ANYWHERE or grids.holds_weights(weight_bytes, chosen, self._setup):
            return chosen
        if weights is _Weights.HELD:
            return None
        chosen = np.where(choices.spread, cycles, math.inf).argmin(axis=1)
        return chosen if grids.holds_weights(weight_bytes, chosen, self._setup) else None

    def plan(self, micro_batches: int, replicas: int, weights: _Weights) -> StepPlan | None:
        """The plan for these micro-batches and replicas; None if the buffers have no room for it."""
        setup = replace(self._setup, micro_batches=micro_batches, tiles=self._tiles)
        cores = setup.cores // replicas
        grids = list_grids(self._shapes, cores)
        choices = _list_choices(self._shapes, tuple(layer.activations for layer in self._work), setup, replicas)
        if choices is None:
            return None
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
        chosen = self._choose_splits(cycles, grids, choices, weights)
        if chosen is None:
            return None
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
        in_flight = choices.buffer.count_in_flight(chosen) if choices.buffer else None
        return StepPlan(setup, mapping, time_step(times, micro_batches // replicas, setup, in_flight), in_flight)


def _count_link_bytes(work: Work, inputs: tuple[int, ...], place: int) -> tuple[float, float, float]:
    """Bytes of the spikes that a layer reads, of their gradient, and of its weight gradients."""
    sources = [work[source].exchanged for source in inputs if source != place]
    gradients = max((source.gradients for source in sources), default=0.0)  # layers that are added up share it
    return sum(source.spikes for source in sources), gradients, work[place].exchanged.weight_gradients
