"""Finds out what keeps a run from learning. The page and Prometheus make their alerts of it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from neurofed.v1.monitor_pb2 import Snapshot, WorkerState
from server.fleet.workers import Worker
from server.own_data import Participants

_RECENT_ROUNDS: Final = 8
_MISSED_STATES: Final = frozenset({WorkerState.WORKER_STATE_FAILED, WorkerState.WORKER_STATE_LOST})


class MissedRounds(NamedTuple):
    """How many of its last tasks in a row a worker has not finished, and the reason of the last one."""

    rounds: int
    reason: str


@dataclass(frozen=True, slots=True)
class StandingRunHealth:
    """A standing run that has not ended.

    Attributes:
        snapshot: the run, with its last rounds.
        obstacle: why it cannot train; empty if it can, or if the user has paused it.
        lost_folders: the connected workers that have had its data, and offer them no longer.
        unused_classes: the classes that have appeared on its workers, and that it will not learn.
    """

    snapshot: Snapshot
    obstacle: str = ""
    lost_folders: Sequence[str] = ()
    unused_classes: Sequence[str] = ()


def count_missed_rounds(runs: Iterable[Snapshot]) -> Mapping[str, MissedRounds]:
    """The workers whose last training task has failed, each with the run in which it has missed the most rounds.

    Repeated rounds count. Rounds in which a worker had no task, or was not needed, do not.
    """
    found: dict[str, MissedRounds] = {}
    for run in runs:
        recent = run.rounds[-_RECENT_ROUNDS:]
        # In an open round, a worker whose evaluation has failed may still train
        ended = recent if recent and recent[-1].updates else recent[:-1]
        repeated = [view for view in run.undone if recent and view.round >= recent[0].round]
        counts, reasons = Counter[str](), dict[str, str]()
        for view in sorted((*repeated, *ended), key=lambda view: view.started_seq):
            for part in view.workers:
                if part.state == WorkerState.WORKER_STATE_DONE:
                    counts[part.name] = 0
                elif part.state in _MISSED_STATES:
                    counts[part.name] += 1
                    reasons[part.name] = part.reason
        for name, count in (+counts).items():
            found[name] = max(found.get(name, MissedRounds(0, "")), MissedRounds(count, reasons[name]))
    return found


def list_without_data(snapshot: Snapshot, participants: Participants, workers: Iterable[Worker]) -> list[Worker]:
    """The connected workers that have had the data of a run, and offer them no longer."""
    had_data = {*snapshot.data.offers, *snapshot.burst.examples}
    return [w for w in workers if w.connected and w.name in had_data and not participants.include(w)]


def expects_folder(worker: Worker, data: str) -> bool:
    """Whether a worker was started with a folder for these data. A relay does not say, and counts as one."""
    return not worker.heartbeat.HasField("storage") or data in worker.heartbeat.storage.data_names
