"""Decides when a run waits, and when it continues: for new examples, for its schedule, or for boards that may train.

All that it remembers is in the run's log, so a wait survives restarts. The clock may jump, so the monotonic clock
limits each wait too.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Final

from neurofed.errors import NeuroFedError, StorageError, UnfinishedModelError
from neurofed.events.summary import one_line
from neurofed.options.standing import ends_burst, format_wait_condition, is_standing
from neurofed.storage.disk import DiskSpace
from neurofed.v1.control_pb2 import RunSpec, RunState
from neurofed.v1.fleet_pb2 import DataOffer
from neurofed.v1.monitor_pb2 import BurstStarted, RunPaused, Snapshot
from server.fleet.workers import Worker
from server.own_data import Participants, find_new_classes, select_addable_classes
from server.runs.health import StandingRunHealth, expects_folder, list_without_data
from server.runs.needed_workers import count_needed_workers
from server.runs.workload_code import has_run_code, read_own_digest

_FIRST_RETRY_S: Final = 5.0
_LAST_RETRY_S: Final = 3600.0
_CLOCK_TOLERANCE_S: Final = 1.0
_MODELS_PER_ROUND: Final = 2
"""A burst writes at least a checkpoint, and a copy of it that is kept."""


class WaitPolicy:
    """The waits of one run. Its methods need only the last rounds of a snapshot.

    Args:
        run: the run.
        roster: returns all workers that have ever joined.
        clock: returns the time, in seconds since 1970.
        disk: measures the disk of the run's folder.
        departed: returns the workers of the run that an operator has sent away.
    """

    def __init__(
        self,
        run: RunSpec,
        roster: Callable[[], Sequence[Worker]],
        clock: Callable[[], float] = time.time,
        disk: Callable[[], DiskSpace] = DiskSpace,
        departed: Callable[[Snapshot], Collection[str]] = lambda _snapshot: (),
    ) -> None:
        self._run, self._roster, self._clock, self._disk = run, roster, clock, disk
        self._departed = departed
        self._wait: tuple[float, ...] = ()
        self._deadline_s = 0.0
        """The end of that wait by the monotonic clock."""
        self._participants = Participants.from_run(run)
        self._code_sha256 = read_own_digest(run)

    def may_train(self, worker: Worker) -> bool:
        """Whether a board can train now. Only a standing run waits for one that is hot, or whose disk is full."""
        duty = worker.heartbeat.duty
        return not duty.outside_hours and not ((duty.too_hot or not _has_room(worker)) and is_standing(self._run))

    def plan_wait_after_round(self, snapshot: Snapshot) -> RunPaused | None:
        """The wait after the newest round; None if the next one is due."""
        run, wait = self._run, RunPaused()
        if not ends_burst(run, _find_last_checkpoint(snapshot)):
            return None
        if run.new_examples and not self._has_news(snapshot, run.new_examples):
            wait.until_examples = sum(snapshot.burst.examples.values()) + run.new_examples
        if run.every_s:  # counted from the submission, so that the schedule does not slip by the time of the rounds
            now_s = self._clock()
            wait.until_unix_s = now_s + run.every_s - (now_s - snapshot.started_unix_s) % run.every_s
        return wait if format_wait_condition(wait) else None

    def plan_wait_for_workers(self, snapshot: Snapshot) -> RunPaused | None:
        """The wait for enough workers; None if there are enough, or if their absence is an error of this run."""
        present = self.list_present(snapshot)
        able = sum(map(self.may_train, present))
        needed = count_needed_workers(snapshot.spec, able)
        if able >= needed:
            return None
        has_cycled = is_standing(self._run) and _find_last_checkpoint(snapshot) > 0
        may_wait = len(present) >= needed or has_cycled or self._departed(snapshot)
        return RunPaused(until_workers=needed) if may_wait else None

    def plan_wait_after_departure(self, snapshot: Snapshot, error: NeuroFedError) -> RunPaused | None:
        """The wait in place of an error, if the run lacks workers that an operator has sent away; else None."""
        if not self._departed(snapshot):
            return None
        present = len(self.list_present(snapshot))
        if isinstance(error, UnfinishedModelError):  # only the head refit knows which workers it needs
            return RunPaused(until_workers=present + 1)
        needed = self.count_needed(snapshot, present)
        return RunPaused(until_workers=needed) if present < needed else None

    def count_needed(self, snapshot: Snapshot, present: int) -> int:
        """The number of workers that the run needs to go on, if so many are there. To begin, it needs all."""
        run = snapshot.spec
        return max(count_needed_workers(run, present), 0 if snapshot.parameters else run.min_workers or run.workers)

    def is_over(self, snapshot: Snapshot) -> bool:
        """Whether all that a waiting run needs is there."""
        # Logs of older versions have no bursts. All examples are new then, and `until_examples` is their total.
        needed = snapshot.until_examples - sum(snapshot.burst.examples.values())
        return (
            self._has_news(snapshot, needed)
            and self._has_room(snapshot)
            and not self.count_down(snapshot)
            and sum(map(self.may_train, self.list_present(snapshot))) >= snapshot.until_workers
        )

    def count_down(self, snapshot: Snapshot) -> float:
        """The seconds until a waiting run is due. From the first call on, no jump of the clock can prolong the wait."""
        left_s, now_s = snapshot.until_unix_s - self._clock(), time.monotonic()
        # After a jump back, two waits can end at the same time of day
        wait = snapshot.until_unix_s, _find_last_checkpoint(snapshot), snapshot.failed_attempts
        if wait != self._wait:
            retry_s = _compute_retry_s(snapshot.failed_attempts - 1) if snapshot.fault else 0.0
            longest_s = max(self._run.every_s, retry_s)
            is_set_back = left_s > longest_s + _CLOCK_TOLERANCE_S  # then nobody knows how long the run has waited
            self._wait, self._deadline_s = wait, now_s if is_set_back else now_s + min(left_s, longest_s)
        return max(0.0, min(left_s, self._deadline_s - now_s))

    def create_burst_event(self, snapshot: Snapshot) -> BurstStarted | None:
        """The event for the next round, if it begins a burst and is not repeated."""
        last_round = _find_last_checkpoint(snapshot)
        begins = ends_burst(self._run, last_round) or (is_standing(self._run) and not snapshot.HasField("burst"))
        if not begins or snapshot.burst.round == last_round + 1:
            return None
        burst = BurstStarted(
            round=last_round + 1, examples=snapshot.burst.examples, relabelled=snapshot.burst.relabelled
        )
        for name, offer in self._list_offers(snapshot).items():
            burst.examples[name] = offer.examples + offer.deleted
            burst.relabelled[name] = offer.relabelled
        return burst

    def assess_health(self, snapshot: Snapshot) -> StandingRunHealth:
        """What keeps a standing run from learning."""
        present = self.list_present(snapshot)
        able, obstacle = sum(map(_has_room, present)), snapshot.fault
        quorum = count_needed_workers(snapshot.spec, able)
        if snapshot.state == RunState.RUN_STATE_PAUSED and not format_wait_condition(snapshot):
            obstacle = ""
        elif not self._has_room(snapshot):
            obstacle = "the aggregator's disk is full"
        elif able < quorum and (_find_last_checkpoint(snapshot) or snapshot.until_workers):
            obstacle = f"{able} of the workers can train, and a round needs {quorum}"
        lacking = list_without_data(snapshot, self._participants, self._roster())
        new = find_new_classes(snapshot.data, present, self._participants)
        added = set(select_addable_classes(snapshot.data.classes, new) if self._run.new_classes else ())
        lost_folders = [worker.name for worker in lacking if expects_folder(worker, self._run.data)]
        return StandingRunHealth(snapshot, obstacle, lost_folders, [name for name in new if name not in added])

    def _has_room(self, snapshot: Snapshot) -> bool:
        return self._disk().has_room(_MODELS_PER_ROUND * snapshot.model_bytes)

    def list_present(self, snapshot: Snapshot) -> list[Worker]:
        """The workers that are there, and can take part in the run."""
        with_code = (worker for worker in self._roster() if has_run_code(self._run, worker, self._code_sha256))
        return list_eligible_workers(snapshot, self._participants, with_code)

    def _list_offers(self, snapshot: Snapshot) -> Mapping[str, DataOffer]:
        """Those of the boards that can train now. The examples of the others stay new until they can."""
        return self._participants.select_offers(w for w in self.list_present(snapshot) if self.may_train(w))

    def _has_news(self, snapshot: Snapshot, needed: int) -> bool:
        """Whether the boards have so many new examples since the last burst, or a corrected label."""
        burst, offers = snapshot.burst, self._list_offers(snapshot)
        new = sum(
            max(0, offer.examples + offer.deleted - burst.examples.get(name, 0)) for name, offer in offers.items()
        )
        return new >= needed or any(offer.relabelled > burst.relabelled.get(name, 0) for name, offer in offers.items())


def plan_retry(snapshot: Snapshot, error: NeuroFedError, now_s: float) -> RunPaused | None:
    """The wait of a standing run after an error. It doubles with each attempt. None if the run has to fail.

    Before the first round is saved, an error is likely to be one of the run's settings, which no wait corrects.
    """
    if not is_standing(snapshot.spec) or not (_find_last_checkpoint(snapshot) or isinstance(error, StorageError)):
        return None
    return RunPaused(until_unix_s=now_s + _compute_retry_s(snapshot.failed_attempts), fault=one_line(str(error)))


def _compute_retry_s(earlier_attempts: int) -> float:
    return float(min(_FIRST_RETRY_S * 2 ** min(earlier_attempts, 20), _LAST_RETRY_S))


def list_eligible_workers(snapshot: Snapshot, participants: Participants, roster: Iterable[Worker]) -> list[Worker]:
    """The workers that are there, have the run's data, and are not in quarantine."""
    quarantined = {worker.name for worker in snapshot.workers if worker.quarantined}
    members = filter(participants.include, roster)
    return [worker for worker in members if not (worker.lost or worker.draining or worker.name in quarantined)]


def _has_room(worker: Worker) -> bool:
    return DiskSpace(worker.heartbeat.storage.free_bytes, worker.heartbeat.storage.size_bytes).has_room()


def _find_last_checkpoint(snapshot: Snapshot) -> int:
    """The newest round with a checkpoint."""
    return max((view.round for view in snapshot.rounds if view.checkpointed), default=0)
