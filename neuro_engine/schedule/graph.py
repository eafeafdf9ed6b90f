"""The tasks of a batch, and which tasks each one needs. The graph never has a cycle."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import NamedTuple

from neuro_engine.cost.noc import NocParameters
from neuro_engine.mapping import (
    CoreMapping,
    LayerWork,
    MappingSetup,
    Stage,
    core_shares,
    largest_core_share,
    refetch_fraction,
)
from neuro_engine.mapping.placement import locate_layers
from neuro_engine.schedule.transfers import TransferLoad, Transfers
from neuro_engine.trace import Engine

_ARRAYS = (Engine.FP, Engine.BP, Engine.WG)
_PLACE = {engine: place for place, engine in enumerate(Engine)}


class Dependency(NamedTuple):
    """A task that must end first, and the transfer of its result."""

    task: int
    load: TransferLoad | None = None


class LaneKey(NamedTuple):
    """An engine of one replica of a stage. The replicas share UPDATE, which has replica 0."""

    stage: int
    replica: int
    engine: Engine


@dataclass(slots=True)
class Task:
    """One engine, layer, micro-batch and tile.

    Attributes:
        lane: position of its engine in `Graph.lanes`.
        layer: position of its layer.
        micro_batch: number of its micro-batch.
        tile: number of its part of the time steps.
        cycles: duration on the busiest core.
        previous: the task before it on its engine, or on the array that the engines share; -1 for the first.
        needs: the tasks whose results it reads.
        frees: the tasks that must end before there is room for it.
        gathered: transfer that starts when all needed tasks have ended, or None.
        dram_bytes: bytes that it moves to and from DRAM.
    """

    lane: int
    layer: int
    micro_batch: int
    tile: int
    cycles: float
    previous: int
    needs: list[Dependency] = field(default_factory=list)
    frees: list[int] = field(default_factory=list)
    gathered: TransferLoad | None = None
    dram_bytes: float = 0.0

    @property
    def before(self) -> list[int]:
        """All tasks that must end before it starts."""
        own = [self.previous] if self.previous >= 0 else []
        return own + [need.task for need in self.needs] + self.frees


class TaskGraph:
    """The tasks of one batch.

    - FP of a layer follows FP of the layers that it reads, tile by tile.
    - BP follows BP of the layers that read it, from the last tile to the first. In the last layers it follows FP of all
      tiles.
    - WG follows BP, whose gradient it uses.
    - UPDATE follows WG of all micro-batches and the sum over replicas.

    Each engine has a fixed order: micro-batches, layers, tiles. A replica starts FP of a new micro-batch when an
    earlier one has left (the schedule 1F1B).

    Args:
        work: the layers.
        mapping: a mapping with splits, from `search` or `greedy`.
        setup: the chip and how the batch runs.
        noc: the mesh, or None if transfers between cores take no time.
        in_flight: largest number of micro-batches that a replica of a stage may hold; None for as many as it can use.

    Attributes:
        lanes: the engines in use.
        tasks: the tasks, in no particular order.
        transfers: the transfers between the tasks.
    """

    def __init__(
        self,
        work: tuple[LayerWork, ...],
        mapping: CoreMapping,
        setup: MappingSetup,
        noc: NocParameters | None = None,
        in_flight: int | None = None,
    ) -> None:
        self.work, self.mapping, self.setup, self.in_flight = work, mapping, setup, in_flight
        self.transfers = Transfers(work, mapping, setup, noc)
        self.lanes: list[LaneKey] = []
        tasks = 3 * len(work) * setup.micro_batches * setup.tiles + len(work)
        self.tasks = [Task(-1, 0, 0, 0, 0.0, -1) for _ in range(tasks)]
        for index, stage in enumerate(mapping.stages):
            for replica in range(stage.replicas):
                self._add_replica(index, stage, replica)
            self._add_updates(index, stage)

    def task_index(self, engine: Engine, layer: int, micro_batch: int = 0, tile: int = 0) -> int:
        """The position of a task in `tasks`."""
        batch, tiles, layers = self.setup.micro_batches, self.setup.tiles, len(self.work)
        if engine is Engine.UPDATE:
            return 3 * layers * batch * tiles + layer
        return ((_PLACE[engine] * layers + layer) * batch + micro_batch) * tiles + tile

    def layers(self, index: int) -> range:
        """The positions of a stage's layers."""
        first = sum(len(stage.layers) for stage in self.mapping.stages[:index])
        return range(first, first + len(self.mapping.stages[index].layers))

    def core_cycles(self, key: LaneKey, layer: int) -> tuple[float, ...]:
        """Cycles of a layer's task, over all tiles, on each core of a lane."""
        stage, work = self.mapping.stages[key.stage], self.work[layer]
        if key.engine is Engine.UPDATE:
            return (work.cycles.update / (stage.cores * stage.replicas),) * (stage.cores * stage.replicas)
        split = stage.splits[locate_layers(self.mapping)[layer][1]]
        shares = core_shares(work.geometry, split, work.grain) + (0.0,) * (stage.cores - split.cores)
        return tuple(work.cycles[_PLACE[key.engine]] * share for share in shares)

    @cached_property
    def limits(self) -> list[int]:
        """Largest number of micro-batches that a replica of each stage holds.

        A micro-batch stays in a stage from its FP until BP has come back through all later stages and WG is done. By
        Little's law, this time divided by the time between two micro-batches of a replica is the number that keeps all
        engines busy. One more covers the transfers. If the engines share one array, this is the number of 1F1B: the
        number of stages minus the position of the stage.
        """
        stages, times = self.mapping.stages, [self._stage_cycles(index) for index in range(len(self.mapping.stages))]
        join = sum if self.setup.shared_engines else max
        pace = max(
            (join(stage_times) / stage.replicas for stage_times, stage in zip(times, stages, strict=True)), default=0.0
        )
        limits: list[int] = []
        for index, stage in enumerate(stages):
            trip = sum(fp + bp for fp, bp, _ in times[index:]) + times[index][2]
            if self.setup.shared_engines:
                trip += sum(wg for _, _, wg in times[index + 1 :])
            limit = math.ceil(trip / pace / stage.replicas - 1e-9) + 1 if pace else self.setup.micro_batches
            limit = min(limit, self.in_flight or limit)
            if self.setup.shared_engines:
                # Otherwise BP could wait for FP of a micro-batch that an earlier stage only starts after that BP.
                before = zip(limits, stages, strict=False)
                limit = min(
                    [
                        limit,
                        *(math.ceil(in_flight * earlier.replicas / stage.replicas) for in_flight, earlier in before),
                    ]
                )
            limits.append(limit)
        return limits

    def _stage_cycles(self, index: int) -> tuple[float, float, float]:
        """Cycles of FP, BP and WG of a stage for one micro-batch."""
        fp, bp, wg = (sum(self._cycles(layer, engine) for layer in self.layers(index)) for engine in _ARRAYS)
        return fp, bp, wg

    def _cycles(self, layer: int, engine: Engine) -> float:
        index, position = locate_layers(self.mapping)[layer]
        work, split = self.work[layer], self.mapping.stages[index].splits[position]
        return work.cycles[_PLACE[engine]] * largest_core_share(work.geometry, split, work.grain)

    def _add_replica(self, index: int, stage: Stage, replica: int) -> None:
        """Add FP, BP and WG of one replica, in the order of each array."""
        layers, tiles = self.layers(index), range(self.setup.tiles)
        batches = range(replica, self.setup.micro_batches, stage.replicas)
        lanes = {engine: len(self.lanes) + place for place, engine in enumerate(_ARRAYS)}
        self.lanes += [LaneKey(index, replica, engine) for engine in _ARRAYS]
        layer_engines = [(engine, layer) for engine in _ARRAYS for layer in layers]
        cycles = {key: self._cycles(key[1], key[0]) / self.setup.tiles for key in layer_engines}
        dram = {key: self._dram_bytes(stage, layers, key[1], _PLACE[key[0]]) for key in layer_engines}
        for turns in self._work_order(batches, self.limits[index]):
            previous = -1
            for engines, micro_batch in turns:
                forward = Engine.FP in engines
                for layer in layers if forward else layers[::-1]:
                    for engine in engines:
                        for tile in tiles if forward else tiles[::-1]:
                            key = engine, layer
                            task = Task(lanes[engine], layer, micro_batch, tile, cycles[key], previous)
                            task.dram_bytes = dram[key]
                            task.needs = self._dependencies(engine, layer, micro_batch, tile)
                            previous = self.task_index(engine, layer, micro_batch, tile)
                            self.tasks[previous] = task
        for leaving, entering in zip(batches, batches[self.limits[index] :], strict=False):
            self.tasks[self.task_index(Engine.FP, layers[0], entering)].frees = [
                self.task_index(engine, layers[0], leaving) for engine in (Engine.BP, Engine.WG)
            ]

    def _work_order(self, batches: Sequence[int], limit: int) -> list[list[tuple[tuple[Engine, ...], int]]]:
        """The order of work on each array, by micro-batch: one engine, or all of them in the order of 1F1B."""
        if not self.setup.shared_engines:
            return [[((engine,), batch) for batch in batches] for engine in _ARRAYS]
        turns: list[tuple[tuple[Engine, ...], int]] = [((Engine.FP,), batch) for batch in batches[:limit]]
        for place, batch in enumerate(batches):
            turns.append(((Engine.BP, Engine.WG), batch))
            turns += [((Engine.FP,), entering) for entering in batches[limit + place : limit + place + 1]]
        return [turns]

    def _add_updates(self, index: int, stage: Stage) -> None:
        """Add UPDATE of a stage's layers, the last layer first, on the cores of all replicas."""
        last = self.setup.micro_batches - 1
        lane, previous = len(self.lanes), -1
        self.lanes.append(LaneKey(index, 0, Engine.UPDATE))
        for layer in self.layers(index)[::-1]:
            work = self.work[layer]
            cycles = work.cycles.update / (stage.cores * stage.replicas)
            task = Task(lane, layer, last, 0, cycles, previous, dram_bytes=work.dram_bytes.update)
            working = range(max(0, last + 1 - stage.replicas), last + 1)
            task.needs = [Dependency(self.task_index(Engine.WG, layer, micro_batch)) for micro_batch in working]
            task.gathered = self.transfers.weight_gradients(layer)
            previous = self.task_index(Engine.UPDATE, layer)
            self.tasks[previous] = task

    def _dependencies(self, engine: Engine, layer: int, micro_batch: int, tile: int) -> list[Dependency]:
        if engine is Engine.WG:
            return [Dependency(self.task_index(Engine.BP, layer, micro_batch, tile))]
        if engine is Engine.FP:
            return [
                Dependency(
                    self.task_index(engine, source, micro_batch, tile),
                    self.transfers.spikes(source, layer, micro_batch),
                )
                for source in self.work[layer].inputs
                if source != layer
            ]
        readers = self._readers[layer]
        if not readers:  # the loss reads the outputs of all time steps
            return [Dependency(self.task_index(Engine.FP, layer, micro_batch, self.setup.tiles - 1))]
        return [
            Dependency(
                self.task_index(engine, reader, micro_batch, tile), self.transfers.gradients(layer, reader, micro_batch)
            )
            for reader in readers
        ]

    @cached_property
    def _readers(self) -> list[list[int]]:
        layers = range(len(self.work))
        return [[r for r in layers if layer in self.work[r].inputs and r != layer] for layer in layers]

    def _dram_bytes(self, stage: Stage, layers: range, layer: int, engine: int) -> float:
        """DRAM bytes of a tile. Includes the weights that do not fit into the stage's buffers."""
        pairs = zip(layers, stage.splits, strict=True)
        resident = sum(self.work[index_in_work].resident.bytes / split.channels for index_in_work, split in pairs)
        rows = stage.splits[layer - layers[0]].rows  # cores that share weights have a copy each
        refetched = refetch_fraction(resident, self.setup) * self.work[layer].resident.refetched[engine] * rows
        return (self.work[layer].dram_bytes[engine] + refetched) / self.setup.tiles
