"""A run: its folder, its event log, and its states from waiting to its end.

runs/ID/events.jsonl            the events, from which all other data is made
runs/ID/checkpoints/            the newest global models
runs/ID/report.json, .html      made from the events when the run ends or pauses
"""

from __future__ import annotations

import logging
import math
import threading
from collections import Counter
from collections.abc import Callable, Mapping
from pathlib import Path
from types import MappingProxyType

from google.protobuf.message import Message as Payload

from neurofed.errors import NeuroFedError, NotEnoughWorkersError, RunFailedError, StoppedError, StorageError
from neurofed.events.log import EventLog
from neurofed.events.summary import is_finished, is_over
from neurofed.report import write_report
from neurofed.standing import format_wait_condition
from neurofed.storage.files import make_folder
from neurofed.telemetry.live import trace_run
from neurofed.transport import heap
from neurofed.v1 import monitor_pb2
from neurofed.v1.control_pb2 import RunState
from neurofed.v1.monitor_pb2 import RunFinished, Snapshot
from server.fleet.service import FleetService
from server.fleet.workers import joined_event
from server.own_data import Participants
from server.rounds.background import BackgroundThread
from server.rounds.checkpoint import CheckpointStore
from server.rounds.grid import FleetGrid
from server.rounds.server_app import Services, run_app
from server.runs.index import EVENTS_FILE
from server.runs.joining import await_run, describe_device_change
from server.runs.run_data import RunData
from server.standing.waiting import Waiting

_LOG = logging.getLogger(__name__)
_REPORTED_ROUNDS = 32
"""A longer run writes no report at its waits: that would take ever more time and memory, about 100 KiB per round."""


class _PausedError(Exception):
    """Leaves the rounds of a run that pauses. This is not a failure."""


class Run:
    """A run that this process writes to.

    Args:
        folder: folder of the run.
        tests: folders of the aggregator's test data, by the name of the workers' data.

    Raises:
        DataError: if its event log is damaged.
        RunStateError: if another process is writing to the run.
        StorageError: if its folder cannot be written.
    """

    def __init__(self, folder: Path, tests: Mapping[str, Path] = MappingProxyType({})) -> None:
        make_folder(folder)
        self.folder, self.run_id = folder, folder.name
        self.log = EventLog(folder / EVENTS_FILE)
        trace_run(self.log)
        self._lock = threading.RLock()
        self._halting = threading.Event()
        self._suspended = False
        self._fault: StorageError | None = None
        self._grid: FleetGrid | None = None
        self._tests = tests
        self._data: RunData | None = None
        self._evaluation_thread = BackgroundThread()
        self._waiting: Waiting | None = None
        self.checkpoints = CheckpointStore(folder / "checkpoints")

    @property
    def snapshot(self) -> Snapshot:
        """The current snapshot."""
        return self.log.snapshot()

    @property
    def recent(self) -> Snapshot:
        """The current snapshot with its last rounds only. Its cost does not grow with the run."""
        return self.log.summary()[0]

    @property
    def waits(self) -> bool:
        """Whether the run is paused, and will continue by itself."""
        return (
            not self.log.closed
            and self.log.state == RunState.RUN_STATE_PAUSED
            and bool(format_wait_condition(self.recent))
        )

    @property
    def finished(self) -> bool:
        """Whether the run has ended."""
        return is_over(self.log.state)

    @property
    def stopping(self) -> bool:
        """Whether the run will stop or be suspended soon."""
        return self._halting.is_set()

    @property
    def services(self) -> Services:
        """The services of this run for the ServerApp."""
        snapshot, self._evaluation_thread = self.recent, BackgroundThread()
        return Services(
            self.log.emit,
            self.checkpoints,
            self._after_round,
            self._tests.get(snapshot.spec.data),
            dict(snapshot.data.offers),
            snapshot.started_unix_s,
            _newest_evaluated(snapshot),
            self._evaluation_thread,
        )

    @property
    def stop_unheard(self) -> bool:
        """Whether a request to stop came too late, while the run was pausing."""
        return self._halting.is_set() and not self._suspended and not self.finished

    # -- requests, from any thread

    def take_up(self) -> None:
        """Continue the run of an earlier aggregator. If a pause was waiting for the interrupted round, pause now."""
        if self.log.state == RunState.RUN_STATE_PAUSING:
            self.log.emit(monitor_pb2.RunPaused())

    def stop(self) -> None:
        """Stop a run that is training."""
        self._halting.set()
        if self._grid:
            self._grid.stop()

    def suspend(self) -> None:
        """Interrupt a run that is training, so that the next aggregator continues it."""
        self._suspended = True
        self.stop()

    def pause(self, *, training: bool) -> None:
        """Pause the run: at once, or, if it is training, at the end of its round."""
        with self._lock:
            if self.waits or self.log.state not in (RunState.RUN_STATE_PAUSING, RunState.RUN_STATE_PAUSED):
                self.log.emit(monitor_pb2.PauseRequested() if training else monitor_pb2.RunPaused())

    def resume(self, *, training: bool) -> None:
        """Continue the run, and cancel a requested pause."""
        with self._lock:
            if self.log.state != (RunState.RUN_STATE_RUNNING if training else RunState.RUN_STATE_WAITING):
                self.log.emit(monitor_pb2.RunResumed())

    def finish(self, ending: RunFinished) -> None:
        """Write the end of the run to its log, and write the report. Viewers get the end even if the disk fails."""
        with self._lock:  # from here on, a resumed run finds its log closed and opens it again
            self.log.emit(ending, must_write=False)
            self.log.close()
        self._report()

    def _report(self) -> None:
        try:
            write_report(self.folder, self.snapshot)
        except StorageError as error:
            _LOG.error("cannot write the report of run %s: %s", self.run_id, error)
        except Exception:
            _LOG.exception("cannot write the report of run %s", self.run_id)

    # -- training, in the queue's thread

    def train(self, fleet: FleetService, run_number: int) -> None:
        """Train until the run ends, pauses or is suspended.

        Args:
            fleet: the workers.
            run_number: Flower's number of the run.
        """
        fleet.emit = self._note
        try:
            ending = self._outcome(lambda: self._train_on(fleet, run_number))
        finally:
            fleet.emit = _nobody
            self._grid = self._data = None
        self._conclude(ending)

    def carry_out(self, work: Callable[[], None]) -> None:
        """Train with another engine: do the work in this thread, and record its result."""
        self._conclude(self._outcome(work))

    def _conclude(self, ending: RunFinished | None) -> None:
        if ending:
            self.finish(ending)
            return
        if not self.waits or all(view.round <= _REPORTED_ROUNDS for view in self.recent.rounds):
            self._report()
        heap.release_free_memory(0)

    def _train_on(self, fleet: FleetService, run_number: int) -> None:
        """Train to the end. If a round lacks workers that left for maintenance, wait for them and repeat the round."""
        while True:
            try:
                return self._train_until_short(fleet, run_number)
            except NotEnoughWorkersError as error:
                if wait := self._waiting_on(fleet).after_failure(self.recent):
                    self.log.emit(monitor_pb2.RunNoted(text=f"the round will be repeated: {error}"))
                    self._wait(wait)
                away = [w.name for w in fleet.roster() if w.leaving and not w.connected]
                if not away or not fleet.workers_return:
                    raise
                self.log.emit(monitor_pb2.RunNoted(text=f"rests until {', '.join(away)} are back: {error}"))

    def _train_until_short(self, fleet: FleetService, run_number: int) -> None:
        """Train to the end, or until a round has too few workers."""
        self._data = data = RunData(self.log, fleet)
        waiting = self._waiting_on(fleet)
        fleet.absence_s = self.recent.spec.join_timeout_s
        self._await_workers(fleet, data.participants)
        data.agree()
        snapshot = self.recent
        stall_timeout_s = snapshot.spec.stall_timeout_s or math.inf
        begun = Counter(view.round for view in (*snapshot.undone, *snapshot.rounds))
        self._grid = FleetGrid(
            fleet,
            self.run_id,
            run_number,
            stall_timeout_s=stall_timeout_s,
            begun=begun,
            takes_part=data.participants.include,
            may_train=waiting.may_train,
        )
        # A checkpoint has only the failures of complete rounds.
        self._grid.quarantine.restore({w.name: w.quarantined for w in snapshot.workers if w.quarantined})
        self._between_rounds()
        self._before_round(waiting)
        run_app(self.services, self._grid, self.recent.spec, run_number)

    def _outcome(self, work: Callable[[], None]) -> RunFinished | None:
        """Do the work, and return the end of the run; None if the run will continue later."""
        try:
            work()
        except _PausedError:
            return None
        except NeuroFedError as error:
            return self._ending(self._fault or error)
        except Exception as error:
            _LOG.exception("run %s failed", self.run_id)
            return self._ending(self._fault or RunFailedError(f"unexpected {type(error).__name__}: {error}"))
        return RunFinished(state=RunState.RUN_STATE_COMPLETED)

    def _ending(self, error: NeuroFedError) -> RunFinished | None:
        stopped = isinstance(error, StoppedError)
        if stopped and self._suspended:
            return None
        return RunFinished(
            state=RunState.RUN_STATE_STOPPED if stopped else RunState.RUN_STATE_FAILED,
            reason=str(error),
            exit_code=error.exit_code,
        )

    def _between_rounds(self) -> None:
        """Between rounds, stop, suspend or pause the run if requested."""
        if self._halting.is_set():
            raise StoppedError("the run was stopped")
        if self.log.state != RunState.RUN_STATE_PAUSING:
            return
        self._evaluation_thread.wait()  # the scores of the last round come before the pause
        with self._lock:
            if self.log.state == RunState.RUN_STATE_PAUSING:
                self.log.emit(monitor_pb2.RunPaused())
                raise _PausedError

    def _after_round(self) -> None:
        """After a round, stop, suspend or pause the run if requested, or wait until the next one is due."""
        self._between_rounds()
        if self._waiting:
            self._wait(self._waiting.after_round(self.recent))
            self._before_round(self._waiting)

    def _before_round(self, waiting: Waiting) -> None:
        recent = self.recent
        self._wait(waiting.for_workers(recent))
        if burst := waiting.burst(recent):
            self.log.emit(burst)

    def _wait(self, wait: monitor_pb2.RunPaused | None) -> None:
        """Leave the rounds, if there is something to wait for. A pause that the user has asked for comes first."""
        if wait is not None:
            self._evaluation_thread.wait()
            with self._lock:
                self._between_rounds()
                self.log.emit(wait)
            raise _PausedError

    def wakes(self, fleet: FleetService) -> bool:
        """Whether all that the run waits for is there."""
        return self._waiting_on(fleet).is_over(self.recent)

    def _waiting_on(self, fleet: FleetService) -> Waiting:
        self._waiting = self._waiting or Waiting(self.recent.spec, fleet.roster)
        return self._waiting

    def _note(self, payload: Payload) -> None:
        """Record an event of the workers. A full disk ends the run, but must not break the workers' connections."""
        try:
            if self._data:
                self._data.complete(payload)
            self.log.emit(payload)
        except StorageError as error:
            self._fault = self._fault or error
            self.stop()

    def _await_workers(self, fleet: FleetService, participants: Participants) -> None:
        """Wait for the run's workers, and record in the log which have joined."""

        def joined() -> list[str]:
            self._between_rounds()
            return [w.name for w in fleet.workers() if w.connected and participants.include(w)]

        recent = self.recent
        before = _devices(recent) if recent.rounds else {}
        await_run(
            self.log, recent.spec, joined, fleet.await_change, begun=fleet.workers_return and recent.parameters > 0
        )
        for worker in fleet.workers():
            self._note(joined_event(worker, rejoined=False))
        if text := describe_device_change(before, _devices(self.recent)):
            self.log.emit(monitor_pb2.RunNoted(text=text))


def _newest_evaluated(snapshot: Snapshot) -> int:
    """The newest round whose model was evaluated; 0 for the initial model, and -1 if there is none."""
    finished = (view.round for view in snapshot.rounds if is_finished(view))
    return max(finished, default=0 if snapshot.initial_metrics else -1)


def _devices(snapshot: Snapshot) -> dict[str, str]:
    return {worker.name: worker.device for worker in snapshot.workers}


def _nobody(_: Payload) -> None:
    """Receives the workers' events while no run is training."""
