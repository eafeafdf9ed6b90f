"""State of a run in the full-screen monitor: one thread adds events, another draws.

Memory does not grow with the run: it holds the snapshot, the last lines, and one entry for each worker.
"""

from __future__ import annotations

import math
import threading
import time
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

from neurofed import metrics
from neurofed.cli.tui.eventline import format_event
from neurofed.events.fold import advance
from neurofed.events.merging import count_finished_rounds
from neurofed.v1.monitor_pb2 import Event, RoundView, Snapshot, WorkerEntry, WorkerRound

_TRANSFER_EVENTS: Final = ("task_sent", "result_received", "scores_received")
TAIL_LINES: Final = 200
"""Number of event lines to keep."""


@dataclass(slots=True)
class RunningCost:
    """The cost of a run or worker so far."""

    bytes_up: int = 0
    bytes_down: int = 0
    energy_j: float | None = None
    """Modelled energy; None if operations were not counted."""

    @classmethod
    def of(cls, worker_round: WorkerRound) -> RunningCost:
        """The cost of a worker's part in a round."""
        energy_j = worker_round.metrics.get(metrics.ENERGY_J, math.nan)
        return cls(worker_round.bytes_up, worker_round.bytes_down, energy_j if math.isfinite(energy_j) else None)

    def add(self, more: RunningCost, less: RunningCost | None = None) -> None:
        """Add a cost. `less` is the earlier value of the same cost, if it was added before."""
        less = less or RunningCost()
        self.bytes_up += more.bytes_up - less.bytes_up
        self.bytes_down += more.bytes_down - less.bytes_down
        if more.energy_j is not None:
            self.energy_j = (self.energy_j or 0.0) + more.energy_j - (less.energy_j or 0.0)


@dataclass(slots=True)
class MonitoredRun:
    """A run in the monitor. Hold `lock` to read or change it."""

    snapshot: Snapshot = field(default_factory=Snapshot)
    tail: deque[str] = field(default_factory=lambda: deque(maxlen=TAIL_LINES))
    lost: str = ""
    """Why the connection is lost; empty if it is not."""
    ended: bool = False
    """Whether the stream of events has ended."""
    error: Exception | None = None
    """The error that ended the stream early."""
    changes: int = 0
    """Number of changes to draw at once. Steps and heartbeats change all the time, and are drawn every second."""
    lock: threading.RLock = field(default_factory=threading.RLock)
    _costs: dict[str, RunningCost] = field(default_factory=dict)
    _entries: dict[str, tuple[WorkerEntry, float]] = field(default_factory=dict)

    def __post_init__(self) -> None:
        if self.snapshot.rounds:
            self._close_rounds(self.snapshot.rounds[-1].round)

    def take(self, event: Event) -> None:
        """Add the next event."""
        with self.lock:
            if event.seq <= self.snapshot.seq:
                return
            if event.HasField("round_started"):
                self._close_rounds(event.round_started.round)
            late = self._find_late_worker_round(event)
            before = RunningCost.of(late) if late else None
            self.snapshot = advance(self.snapshot, event)
            if late:
                self._add(late, before)
            if event.WhichOneof("payload") in ("task_progress", "transfer_progress"):
                return
            if line := format_event(event):
                self.tail.append(line)
            self.changes += 1

    def restart(self) -> None:
        """Clear the run, because all its events follow again."""
        with self.lock:
            self.snapshot.Clear()
            self.tail.clear()
            self._costs.clear()
            self.changes += 1

    def set_lost(self, why: str) -> None:
        """Record that the connection is lost, or, if `why` is empty, that it is restored."""
        with self.lock:
            self.lost = why
            self.changes += 1

    def end(self, error: Exception | None = None) -> None:
        """Record that the stream of events has ended."""
        with self.lock:
            self.ended, self.error = True, error
            self.changes += 1

    def set_entries(self, entries: Iterable[WorkerEntry]) -> None:
        """Update the aggregator's list of workers."""
        now_s = time.monotonic()
        with self.lock:
            self._entries = {entry.name: (entry, now_s) for entry in entries}

    def heartbeat_age_s(self, worker: str) -> float | None:
        """Time since a worker's last message to the aggregator; None if unknown."""
        if worker not in self._entries:
            return None
        entry, polled_s = self._entries[worker]
        return entry.heartbeat_age_s + time.monotonic() - polled_s

    def cost(self, worker: str = "") -> RunningCost:
        """The cost so far of the run, or of one worker."""
        known = self._costs.get(worker, RunningCost())
        total = RunningCost(known.bytes_up, known.bytes_down, known.energy_j)
        newest = self.snapshot.rounds[-1].workers if self.snapshot.rounds else ()
        for worker_round in (*self.snapshot.sums_round.workers, *newest):
            if worker in ("", worker_round.name):
                total.add(RunningCost.of(worker_round))
        return total

    def rounds_done(self) -> int:
        """Number of rounds that have a new global model."""
        return count_finished_rounds(self.snapshot)

    def _close_rounds(self, round_number: int) -> None:
        """At the start of a round, add the cost of the rounds before it. Forget rounds that it repeats."""
        rounds = self.snapshot.rounds
        if rounds and rounds[-1].round < round_number:
            closed: Iterable[RoundView] = rounds[-1:]
        else:
            self._costs.clear()
            closed = (view for view in rounds if view.round < round_number)
        for view in closed:
            for worker_round in view.workers:
                self._add(worker_round)

    def _find_late_worker_round(self, event: Event) -> WorkerRound | None:
        """The worker's part that a late update changes in an earlier round, whose cost is already added."""
        payload = next((getattr(event, kind) for kind in _TRANSFER_EVENTS if event.HasField(kind)), None)
        rounds = self.snapshot.rounds
        if payload is None or not rounds or not payload.round or payload.round >= rounds[-1].round:
            return None
        view = next((view for view in reversed(rounds) if view.round == payload.round), RoundView())
        return next((worker_round for worker_round in view.workers if worker_round.name == payload.worker), None)

    def _add(self, worker_round: WorkerRound, before: RunningCost | None = None) -> None:
        for name in ("", worker_round.name):
            self._costs.setdefault(name, RunningCost()).add(RunningCost.of(worker_round), before)
