"""Decides when a run waits, and when it continues: for new examples, for its schedule, or for boards that may train.

All that it remembers is in the run's log, so a wait survives restarts.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import Final

from neurofed import spec
from neurofed.standing import ends_burst, format_wait_condition, is_standing
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import BurstStarted, RunPaused, Snapshot
from server.fleet.workers import Worker
from server.own_data import Participants

_FIRST_RETRY_S: Final = 5.0
_LAST_RETRY_S: Final = 3600.0


class WaitPolicy:
    """The waits of one run. Its methods need only the last rounds of a snapshot.

    Args:
        run: the run.
        roster: returns all workers that have ever joined.
        clock: returns the time, in seconds since 1970.
    """

    def __init__(
        self, run: RunSpec, roster: Callable[[], Sequence[Worker]], clock: Callable[[], float] = time.time
    ) -> None:
        self._run, self._roster, self._clock = run, roster, clock
        self._participants = Participants.from_run(run)

    def may_train(self, worker: Worker) -> bool:
        """Whether a board allows training now. In a run that does not stand, a hot board pauses within its task."""
        duty = worker.heartbeat.duty
        return not duty.outside_hours and not (duty.too_hot and is_standing(self._run))

    def plan_wait_after_round(self, snapshot: Snapshot) -> RunPaused | None:
        """The wait after the newest round; None if the next one is due."""
        run, wait = self._run, RunPaused()
        if not ends_burst(run, _find_last_checkpoint(snapshot)):
            return None
        if run.new_examples and self._count_new_examples(snapshot) < run.new_examples:
            wait.until_examples = sum(snapshot.burst.examples.values()) + run.new_examples
        if run.every_s:  # counted from the submission, so that the schedule does not slip by the time of the rounds
            now_s = self._clock()
            wait.until_unix_s = now_s + run.every_s - (now_s - snapshot.started_unix_s) % run.every_s
        return wait if format_wait_condition(wait) else None

    def plan_wait_for_workers(self, snapshot: Snapshot) -> RunPaused | None:
        """The wait for enough workers; None if there are enough, or if their absence is an error of this run."""
        present, quorum = self._list_present(snapshot), spec.quorum(self._run)
        may_wait = len(present) >= quorum or (is_standing(self._run) and _find_last_checkpoint(snapshot) > 0)
        return RunPaused(until_workers=quorum) if may_wait and sum(map(self.may_train, present)) < quorum else None

    def plan_wait_after_failure(self, snapshot: Snapshot) -> RunPaused | None:
        """The wait after a round with too few updates. It doubles with each attempt. None if the run has to fail."""
        if not is_standing(self._run) or not (last_round := _find_last_checkpoint(snapshot)):
            return None
        attempts = min(sum(view.round > last_round for view in snapshot.undone), 20)
        return RunPaused(until_unix_s=self._clock() + min(_FIRST_RETRY_S * 2**attempts, _LAST_RETRY_S))

    def is_over(self, snapshot: Snapshot) -> bool:
        """Whether all that a waiting run needs is there."""
        # Logs of older versions have no bursts. All examples are new then, and `until_examples` is their total.
        needed = snapshot.until_examples - sum(snapshot.burst.examples.values())
        return (
            self._count_new_examples(snapshot) >= needed
            and self._clock() >= snapshot.until_unix_s
            and sum(map(self.may_train, self._list_present(snapshot))) >= snapshot.until_workers
        )

    def create_burst_event(self, snapshot: Snapshot) -> BurstStarted | None:
        """The event for the next round, if it begins a burst and is not repeated."""
        last_round = _find_last_checkpoint(snapshot)
        begins = ends_burst(self._run, last_round) or (is_standing(self._run) and not snapshot.HasField("burst"))
        if not begins or snapshot.burst.round == last_round + 1:
            return None
        examples = {**snapshot.burst.examples, **self._count_examples(snapshot)}
        return BurstStarted(round=last_round + 1, examples=examples)

    def _list_present(self, snapshot: Snapshot) -> list[Worker]:
        quarantined = {worker.name for worker in snapshot.workers if worker.quarantined}
        members = filter(self._participants.include, self._roster())
        return [worker for worker in members if not (worker.lost or worker.draining or worker.name in quarantined)]

    def _count_examples(self, snapshot: Snapshot) -> dict[str, int]:
        """The examples so far of each board that can train now. Those of the others stay new until they can."""
        offers = {w.name: w.data.get(self._run.data) for w in self._list_present(snapshot) if self.may_train(w)}
        return {name: offer.examples + offer.deleted for name, offer in offers.items() if offer is not None}

    def _count_new_examples(self, snapshot: Snapshot) -> int:
        before = snapshot.burst.examples
        return sum(max(0, count - before.get(name, 0)) for name, count in self._count_examples(snapshot).items())


def _find_last_checkpoint(snapshot: Snapshot) -> int:
    """The newest round with a checkpoint."""
    return max((view.round for view in snapshot.rounds if view.checkpointed), default=0)
