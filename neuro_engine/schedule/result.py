"""A schedule: when each engine of each core works on which task, and what it waits for."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import NamedTuple

from neuro_engine.cost.noc import Link
from neuro_engine.trace import Engine


class Stall(StrEnum):
    """Why an engine waits between two tasks, or before its first."""

    DEPENDENCY = "dependency"
    """Another engine has not computed the operands yet."""
    NOC = "noc"
    """The operands are computed, but still on their way over the network on chip."""
    BUFFER = "buffer"
    """The buffers have no room for another micro-batch."""
    DRAM = "dram"
    """Bytes from or to DRAM are not moved yet."""


class Wait(NamedTuple):
    """Why an engine waits, and from which cycle to which."""

    cause: Stall
    start: float
    end: float


@dataclass(frozen=True, slots=True)
class Lane:
    """One engine, on the cores that work on the same tasks.

    Attributes:
        stage: number of the stage.
        replica: number of the replica; 0 for UPDATE, which all replicas share.
        engine: the engine.
        cores: the cores, by their position in the mapping.
        busy: cycles in which the busiest core works.
        core_busy: cycles in which each core works.
        stalls: cycles of waiting by cause. `busy` and `stalls` add up to `end`.
        end: cycle in which the last task ends.
    """

    stage: int
    replica: int
    engine: Engine
    cores: tuple[int, ...]
    busy: float
    core_busy: tuple[float, ...]
    stalls: Mapping[Stall, float]
    end: float


@dataclass(frozen=True, slots=True)
class TaskEvent:
    """One task.

    Attributes:
        lane: position of its lane in the schedule.
        layer: name of the layer.
        micro_batch: number of the micro-batch; for an update, that of the last.
        tile: number of the part of the time steps; for an update, 0.
        start: cycle in which it starts.
        end: cycle in which it ends on the busiest core.
        waits: what its engine waits for before it.
        fetch: first and last cycle in which the DRAM moves its bytes; both 0 if it has none.
    """

    lane: int
    layer: str
    micro_batch: int
    tile: int
    start: float
    end: float
    waits: tuple[Wait, ...] = ()
    fetch: tuple[float, float] = (0.0, 0.0)


@dataclass(frozen=True, slots=True)
class Schedule:
    """The schedule of a batch on a chip.

    Attributes:
        cycles: cycles from the start to the end of the last update.
        lanes: the engines.
        events: the tasks, each after those that it needs.
        in_flight: for each stage, the largest number of micro-batches that a replica holds at the same time.
        dram_bytes: bytes moved to and from DRAM.
        dram_busy: cycles in which the DRAM is busy.
        link_busy: cycles in which each link of the mesh is busy.
        byte_hops: bytes times the links that they pass, by the layer and engine that computed them.
        nodes: the node of the mesh for each core in use; empty without a mesh.
        buffer_peaks: the most bytes in the state buffer of each core in use; empty if no activations are kept.
    """

    cycles: float
    lanes: tuple[Lane, ...] = ()
    events: tuple[TaskEvent, ...] = ()
    in_flight: tuple[int, ...] = ()
    dram_bytes: float = 0.0
    dram_busy: float = 0.0
    link_busy: Mapping[Link, float] = field(default_factory=dict)
    byte_hops: Mapping[tuple[str, Engine], float] = field(default_factory=dict)
    nodes: tuple[int, ...] = ()
    buffer_peaks: tuple[int, ...] = ()

    @property
    def utilisation(self) -> dict[int, dict[Engine, float]]:
        """For each core, the fraction of the batch's cycles in which each engine works."""
        cores: dict[int, dict[Engine, float]] = {}
        for lane in self.lanes:
            for core, busy in zip(lane.cores, lane.core_busy, strict=True):
                cores.setdefault(core, {})[lane.engine] = busy / self.cycles if self.cycles else 0.0
        return cores

    @property
    def stalls(self) -> dict[Stall, float]:
        """Cycles of waiting by cause, summed over the cores of all lanes that have work."""
        total: Counter[Stall] = Counter()
        for lane in (lane for lane in self.lanes if lane.busy):
            total.update({cause: cycles * len(lane.cores) for cause, cycles in lane.stalls.items()})
        return {cause: total[cause] for cause in Stall}

    @property
    def bubble(self) -> float:
        """Fraction of the batch's cycles in which the busiest engine does not work; 0.0 for an empty schedule."""
        return 1 - max(self._core_busy().values(), default=0.0) if self.cycles else 0.0

    @property
    def balance(self) -> float:
        """Mean work of the cores' busiest engines, as a fraction of the busiest core's; 1.0 for an empty schedule."""
        busy = self._core_busy().values()
        return sum(busy) / (len(busy) * max(busy)) if busy and max(busy) else 1.0

    def _core_busy(self) -> dict[int, float]:
        return {core: max(engines.values()) for core, engines in self.utilisation.items()}
