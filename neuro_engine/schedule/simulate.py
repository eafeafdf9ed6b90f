"""Simulates when each task of a batch runs.

There are two passes over the starts and ends of tasks. The first pass assumes that network and DRAM take no time, and
finds the order of these events with a heap. In the second pass, links and DRAM serve the tasks in that order: the DRAM
when a task starts, the links when a result is ready.

A compiled schedule has such a fixed order. It also makes each start a maximum of sums of durations, so no task can
start later because something else became faster. With an order that depends on the times, that can happen (Graham,
1969).
"""

from __future__ import annotations

import heapq
from bisect import bisect_right
from collections import defaultdict
from itertools import count

import numpy as np

from neuro_engine.cost.noc import NocParameters
from neuro_engine.mapping import CoreMapping, LayerWork, MappingSetup
from neuro_engine.mapping.placement import first_cores
from neuro_engine.schedule.graph import LaneKey, Task, TaskGraph
from neuro_engine.schedule.occupancy import find_buffer_peaks
from neuro_engine.schedule.result import Lane, Schedule, Stall, TaskEvent, Wait
from neuro_engine.schedule.transfers import TransferLoad
from neuro_engine.trace import Engine


def schedule(
    work: tuple[LayerWork, ...],
    mapping: CoreMapping,
    setup: MappingSetup,
    noc: NocParameters | None = None,
    in_flight: int | None = None,
) -> Schedule:
    """Simulate one batch: FP, BP and WG of all micro-batches, then the updates.

    Args:
        work: the layers.
        mapping: the cores of each layer, from `search` or `greedy`.
        setup: the chip and how the batch runs. Its links are not used: `noc` has them.
        noc: the mesh, or None if transfers between cores take no time.
        in_flight: largest number of micro-batches that a replica of a stage has room for; None for as many as it can
            use.

    Raises:
        ValueError: if the mapping has other layers or no splits, or there is no room for a micro-batch.
    """
    names = tuple(layer for stage in mapping.stages for layer in stage.layers if stage.splits)
    if names != tuple(layer.name for layer in work):
        raise ValueError(f"the mapping does not cover these {len(work)} layers with splits: {mapping}")
    if in_flight is not None and in_flight < 1:
        raise ValueError(f"expected room for at least one micro-batch, got {in_flight}")
    if not work:
        return Schedule(0.0)
    graph = TaskGraph(work, mapping, setup, noc, in_flight)
    return _Simulation(graph).result(_order_events(graph.tasks))


def _order_events(tasks: list[Task]) -> list[tuple[int, bool]]:
    """Starts (False) and ends (True) of the tasks, in the order of their times if network and DRAM take no time."""
    waiting = [0] * len(tasks)
    followers: list[list[int]] = [[] for _ in tasks]
    for task_index, task in enumerate(tasks):
        for other in task.before:
            waiting[task_index] += 1
            followers[other].append(task_index)
    # If two events have the same time, the one that was found first comes first.
    heap = [(0.0, task_index, task_index, False) for task_index, before in enumerate(waiting) if not before]
    known = count(len(tasks))
    order = []
    while heap:
        time, _, task_index, ended = heapq.heappop(heap)
        order.append((task_index, ended))
        if not ended:
            heapq.heappush(heap, (time + tasks[task_index].cycles, next(known), task_index, True))
            continue
        for follower in followers[task_index]:
            waiting[follower] -= 1
            if not waiting[follower]:
                heapq.heappush(heap, (time, next(known), follower, False))
    return order


class _Simulation:
    """The second pass. It holds the state of links, DRAM and engines while it finds the time of each task."""

    def __init__(self, graph: TaskGraph) -> None:
        self.graph = graph
        self.starts, self.ends, self.computed, self.arrived = ([0.0] * len(graph.tasks) for _ in range(4))
        self.readers: list[list[tuple[int, TransferLoad | None]]] = [[] for _ in graph.tasks]
        for task_index, task in enumerate(graph.tasks):
            for need in task.needs:
                self.readers[need.task].append((task_index, need.load))
        self.link_free = np.zeros(len(graph.transfers.links))
        self.link_busy = np.zeros(len(graph.transfers.links))
        self.dram_free = self.dram_bytes = 0.0
        self.byte_hops: defaultdict[tuple[str, Engine], float] = defaultdict(float)
        self.stalls: defaultdict[tuple[int, Stall], float] = defaultdict(float)
        self.lane_ends = [0.0] * len(graph.lanes)
        self.waits: list[tuple[Wait, ...]] = [()] * len(graph.tasks)
        self.fetches = [(0.0, 0.0)] * len(graph.tasks)

    def result(self, order: list[tuple[int, bool]]) -> Schedule:
        """Start and end the tasks in the given order."""
        graph = self.graph
        for task_index, ended in order:
            if ended:
                self._end(task_index)
            else:
                self._start(task_index)
        events = tuple(self._describe(task_index) for task_index, ended in order if not ended)
        return Schedule(
            max(self.ends),
            tuple(self._lane(lane, key) for lane, key in enumerate(graph.lanes)),
            events,
            tuple(self._most_in_flight(index) for index in range(len(graph.mapping.stages))),
            self.dram_bytes,
            self.dram_bytes / graph.setup.dram_bytes_per_cycle,
            {link: float(self.link_busy[task_index]) for link, task_index in graph.transfers.links.items()},
            dict(self.byte_hops),
            graph.transfers.nodes,
            find_buffer_peaks(graph, self.starts, self.ends),
        )

    def _describe(self, task_index: int) -> TaskEvent:
        task = self.graph.tasks[task_index]
        times = self.starts[task_index], self.ends[task_index], self.waits[task_index], self.fetches[task_index]
        return TaskEvent(task.lane, self.graph.work[task.layer].name, task.micro_batch, task.tile, *times)

    def _start(self, task_index: int) -> None:
        """Start a task as soon as its engine, operands, buffers and bytes are ready, and record what it waited for."""
        task = self.graph.tasks[task_index]
        free = self.ends[task.previous] if task.previous >= 0 else 0.0
        computed = self.computed[task_index]
        arrived = max(self.arrived[task_index], self._send(task.gathered, computed, task))
        buffer_free = max((self.ends[other] for other in task.frees), default=0.0)
        self.fetches[task_index] = _, fetched = self._fetch(task)
        causes = (Stall.DEPENDENCY, computed), (Stall.NOC, arrived), (Stall.BUFFER, buffer_free), (Stall.DRAM, fetched)
        at = free
        for cause, ready in causes:
            if ready > at:
                self.stalls[task.lane, cause] += ready - at
                self.waits[task_index] += (Wait(cause, at, ready),)
                at = ready
        self.starts[task_index] = at
        self.ends[task_index] = self.lane_ends[task.lane] = at + task.cycles

    def _end(self, task_index: int) -> None:
        """Send a task's result to the tasks that read it."""
        end, task = self.ends[task_index], self.graph.tasks[task_index]
        for reader, load in self.readers[task_index]:
            self.computed[reader] = max(self.computed[reader], end)
            self.arrived[reader] = max(self.arrived[reader], self._send(load, end, task))

    def _send(self, load: TransferLoad | None, ready: float, task: Task) -> float:
        """When the bytes of a task have arrived. Each link first passes on the bytes that came before."""
        if load is None:
            return ready
        done = np.maximum(self.link_free[load.links], ready) + load.cycles
        self.link_free[load.links] = done
        self.link_busy[load.links] += load.cycles
        self.byte_hops[self.graph.work[task.layer].name, self.graph.lanes[task.lane].engine] += load.byte_hops
        return float(done.max()) + load.latency

    def _fetch(self, task: Task) -> tuple[float, float]:
        """When the DRAM starts and ends with a task's bytes. It can start while the task before runs (two buffers)."""
        if not task.dram_bytes:
            return 0.0, 0.0
        start = max(self.dram_free, self.starts[task.previous] if task.previous >= 0 else 0.0)
        self.dram_free = start + task.dram_bytes / self.graph.setup.dram_bytes_per_cycle
        self.dram_bytes += task.dram_bytes
        return start, self.dram_free

    def _lane(self, lane: int, key: LaneKey) -> Lane:
        graph = self.graph
        stage, first = graph.mapping.stages[key.stage], first_cores(graph.mapping)[key.stage]
        times = 1
        cores = range(first, first + stage.cores * stage.replicas)
        if key.engine is not Engine.UPDATE:
            times = len(range(key.replica, graph.setup.micro_batches, stage.replicas))
            cores = cores[key.replica * stage.cores :][: stage.cores]
        layers = [graph.core_cycles(key, layer) for layer in graph.layers(key.stage)]
        busy = tuple(times * sum(of_core) for of_core in zip(*layers, strict=True))
        stalls = {cause: self.stalls[lane, cause] for cause in Stall}
        # The first core of a grid has the largest part of every layer.
        return Lane(*key, tuple(cores), busy[0], busy, stalls, self.lane_ends[lane])

    def _most_in_flight(self, index: int) -> int:
        graph = self.graph
        first, peak = graph.layers(index)[0], 0
        for replica in range(graph.mapping.stages[index].replicas):
            batches = range(replica, graph.setup.micro_batches, graph.mapping.stages[index].replicas)
            starts = [self.starts[graph.task_index(Engine.FP, first, batch)] for batch in batches]
            ends = [
                max(self.ends[graph.task_index(e, first, batch)] for e in (Engine.BP, Engine.WG)) for batch in batches
            ]
            # Micro-batches start and finish in order.
            peak = max(
                peak, *(place + 1 - bisect_right(ends, start, 0, place) for place, start in enumerate(starts)), 0
            )
        return peak
