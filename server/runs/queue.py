"""The queue of runs. It trains one run at a time, in the order of submission; workers stay connected between runs.

A paused or interrupted run keeps its place, so it continues before runs that were submitted later. A new run
whose data no worker offers lets later runs go first.
"""

from __future__ import annotations

import contextlib
import logging
import threading
from collections import defaultdict
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from types import MappingProxyType

from neurofed.errors import (
    CheckpointError,
    ConfigError,
    DataError,
    NeuroFedError,
    RunNotFoundError,
    RunStateError,
    StoppedError,
)
from neurofed.events.log import read_events
from neurofed.events.summary import is_over, one_line, run_state_name
from neurofed.options import spec
from neurofed.options.compatibility import RunSetup
from neurofed.options.model_choice import split_model_choice
from neurofed.options.standing import format_wait_condition, is_standing
from neurofed.report.decision import describe_refused_model
from neurofed.storage.folders import reserve_run_id
from neurofed.storage.run_folder import EVENTS_FILE
from neurofed.transport.site_records import DEFAULT_TIMEOUT_S, MAX_MODELS
from neurofed.v1 import monitor_pb2
from neurofed.v1.control_pb2 import (
    Announcement,
    ModelInUse,
    RunEntry,
    RunSpec,
    RunState,
    ScoreSitesRequest,
    ScoreSitesResponse,
)
from server.fleet.service import FleetService
from server.models.initial import store_model_file
from server.models.usage import open_checkpoints, require_unused
from server.models.versions import choose_version
from server.runs.announcements import announce_refused, list_announcements
from server.runs.deletion import empty_trash, list_trash, move_to_trash
from server.runs.ended_runs import GoneRuns
from server.runs.health import StandingRunHealth
from server.runs.index import RunStore, make_entry
from server.runs.model_distribution import ModelDistributor
from server.runs.models_in_use import ModelsInUse
from server.runs.needed_workers import require_min_workers
from server.runs.ownership import borrow_folder, is_guest_run
from server.runs.run import Run
from server.runs.shown_models import ShownModels
from server.runs.submission import prepare_submission
from server.sites.models import load_models
from server.sites.requests import SiteRequests

_LOG = logging.getLogger(__name__)
_INDEXED_EVENTS = frozenset(
    {
        "run_submitted",
        "workers_awaited",
        "run_started",
        "checkpoint_written",
        "pause_requested",
        "run_paused",
        "run_resumed",
        "run_finished",
    }
)
"""Events that change a run's entry in the list."""


_POLL_S = 2.0
"""How often to check runs that wait, and workers that need a model."""


class RunManager:
    """Manages the queue, and trains in a separate thread. All methods can be called from any thread.

    Args:
        folder: folder that holds the runs.
        fleet: the workers.
        tests: folders of the aggregator's test data, by the name of the workers' data.
        single_run: whether the aggregator ends with its run. It is then a guest in the folder, and leaves the deployed
            models alone. Any other aggregator must own the folder, see `server.runs.ownership`.

    Attributes:
        shown: the models that pages offer to pin. Their runs keep them.
    """

    def __init__(
        self,
        folder: Path,
        fleet: FleetService,
        tests: Mapping[str, Path] = MappingProxyType({}),
        *,
        single_run: bool = False,
    ) -> None:
        self._folder, self._fleet, self._test_folders = folder, fleet, tests
        deleted = list_trash(folder)
        empty_trash(folder)
        self._store = RunStore(folder)
        self.shown = ShownModels()
        self._runs: dict[str, Run] = {}
        self._changed = threading.Condition(threading.RLock())
        self._read_locks: defaultdict[str, threading.RLock] = defaultdict(threading.RLock)
        """One lock for each run, held while its log is read, which can take minutes. Acquire it before `_changed`."""
        self._training: Run | None = None
        self._closing = False
        self._single_run = single_run
        self._in_use = ModelsInUse(folder, lambda: [row.entry for row in self._store.rows()], stored=not single_run)
        for run_id in deleted:
            if not (folder / run_id).exists():
                self._in_use.forget(run_id)
        self._gone = GoneRuns(folder)
        if not single_run:
            self._gone.add((entry for entry in self._store.missing if entry.run_id in deleted), is_deleted=True)
            self._gone.add((entry for entry in self._store.missing if entry.run_id not in deleted), is_deleted=False)
        self._distributor = ModelDistributor(folder, fleet, self._in_use, self._find_open_snapshot)
        self._site_requests = SiteRequests(fleet, self._wake)
        self._thread = threading.Thread(target=self._train_queued_runs, name="runs", daemon=True)

    def start(self) -> None:
        """Start to train the queued runs."""
        self._announce_ended()
        self._thread.start()

    @property
    def has_died(self) -> bool:
        """Whether the thread that trains the runs was started, and has ended. No run would train any more."""
        return self._thread.ident is not None and not self._thread.is_alive()

    # -- commands of operators

    def submit(self, run_spec: RunSpec, run_id: str = "") -> Run:
        """Queue a run. Errors are those of `submit_all`."""
        return self.submit_all([(run_spec, run_id)])[0]

    def submit_all(self, orders: Sequence[tuple[RunSpec, str]]) -> list[Run]:
        """Queue all of these runs, or none. Each comes with its name, which may be empty.

        Raises:
            ConfigError: if an option is wrong, or a name exists already.
            StorageError: if a run cannot be written to the disk.
        """
        events = [self._prepare(run_spec) for run_spec, _ in orders]
        with self._changed:
            for _, name in orders:
                if name and _has_events(self._folder / spec.require_run_id(name) / EVENTS_FILE):
                    raise ConfigError(f"a run named {name!r} already exists; choose another name, or resume that run")
            runs = []
            with contextlib.ExitStack() as undo:
                for submitted, (_, name) in zip(events, orders, strict=True):
                    submitted.run_id = name or reserve_run_id(self._folder)
                    runs.append(self._open(submitted.run_id))
                    undo.callback(self._take_back, submitted.run_id)
                    runs[-1].log.emit(submitted)
                undo.pop_all()
            self._changed.notify_all()
        return runs

    def _prepare(self, run_spec: RunSpec) -> monitor_pb2.RunSubmitted:
        spec.validate(run_spec)
        submitted = prepare_submission(run_spec, self._folder, RunSetup(test_data=run_spec.data in self._test_folders))
        submitted.is_guest = self._single_run
        return submitted

    def list_announcements(self, run_spec: RunSpec) -> list[Announcement]:
        """What a run would lack with the present workers. Raises `ConfigError` for a wrong setting."""
        has_test_data = run_spec.data in self._test_folders
        lacking = list_announcements(run_spec, self._fleet.workers(), has_test_data=has_test_data)
        return [*announce_refused(self._fleet.list_refused(run_spec.data)), *lacking]

    def store_model(self, file_name: str, content: bytes) -> str:
        """Keep a model file for runs that start from it, see `store_model_file`."""
        return store_model_file(self._folder, file_name, content)

    def resume(self, run_id: str = "", min_workers: int = 0) -> None:
        """Queue a run again, whatever its state; without a name, all unfinished runs.

        Args:
            run_id: the run.
            min_workers: replaces this option of the named run from now on; 0 keeps it.

        Raises:
            ConfigError: if the run cannot continue with `min_workers`.
            RunNotFoundError: if there is no such run, or no unfinished one.
            RunStateError: if another process is writing to the run.
            StorageError: if the run cannot be written to the disk.
        """
        if not run_id:
            self.recover()
            if all(run.finished for run in self._runs.values()):
                raise RunNotFoundError(f"no unfinished run in {self._folder}; name a run to resume it anyway")
            return
        with self._read_locks[run_id]:
            run = self.get(run_id)
            if min_workers:
                require_min_workers(run.recent_snapshot.spec, min_workers)
            with self._changed:
                if run.log.closed:
                    run = self._open(run_id)
                run.resume(training=run is self._training, min_workers=min_workers)
                self._changed.notify_all()

    def recover(self) -> None:
        """Continue the unfinished runs of an earlier aggregator. Paused runs stay paused, and so do a guest's."""
        with self._changed:
            for row in self._store.rows():
                run_id = row.entry.run_id
                if run_id in self._runs or is_over(row.entry.state):
                    continue
                try:
                    if not self._single_run and is_guest_run(self._folder / run_id / EVENTS_FILE):
                        continue
                    run = self._open(run_id)
                    if run.log.state != RunState.RUN_STATE_PAUSED:
                        run.resume_after_restart()
                except NeuroFedError as error:
                    _LOG.warning("cannot continue run %s: %s", run_id, error)
            self._changed.notify_all()

    def pause(self, run_id: str) -> None:
        """Pause a run: at once, or, if it is training, at the end of its current round.

        Raises:
            RunNotFoundError: if there is no such run.
            RunStateError: if it has ended, or another process is writing to it.
            StorageError: if the request cannot be written to the disk.
        """
        run = self.get(run_id)
        with self._changed:
            if run.log.closed:
                raise RunStateError(f"cannot pause run {run_id!r}: it is neither waiting nor running")
            run.pause(training=run is self._training)

    def stop(self, run_id: str) -> None:
        """Stop a run, and keep its model. A run that has already ended does not change.

        Raises:
            RunNotFoundError: if there is no such run.
        """
        run = self.get(run_id)
        with self._changed:
            if run is self._training:
                run.stop()
            elif not run.log.closed:
                self._finish_untrained(run)
            elif not run.finished and run_id not in self._runs:  # a guest that was killed
                self._finish_untrained(self._open(run_id))

    def delete(self, run_id: str) -> None:
        """Delete a run that has ended, with its models and its report.

        Raises:
            RunNotFoundError: if there is no such run.
            RunStateError: if it has not ended, is in use, or is in another aggregator's folder.
            StorageError: if its folder cannot be moved.
        """
        with self._read_locks[run_id], self._changed:
            entry = self._find_ended(run_id)
            # A run that has just ended still writes its report.
            if not self._changed.wait_for(lambda: not self._training or self._training.run_id != run_id, _POLL_S):
                raise RunStateError(f"run {run_id!r} still writes its report: try again")
            self._move_to_trash(self._folder / run_id)
            self._runs.pop(run_id, None)
            self._store.remove(run_id)
            self._in_use.forget(run_id)
        _LOG.info("run %s is deleted", run_id)
        empty_trash(self._folder)
        self._in_use.save_or_warn()  # a full disk has room only now
        self._gone.add([entry], is_deleted=True)
        self._announce_ended()

    def require_deletable(self, run_id: str) -> None:
        """Raise the error with which `delete` would refuse a run now."""
        self._find_ended(run_id)
        self._require_unused(self._folder / run_id)

    def use_model(self, run_id: str, model_round: int) -> None:
        """Let a run continue from a stored model, and let the boards follow this run.

        Raises:
            CheckpointError: if this model is not stored.
            RunNotFoundError: if there is no such run.
            RunStateError: if it is training.
        """
        run = self.get(run_id)
        self._require_folder(run_id)
        with self._read_locks[run_id], self._changed:
            # A run that has just paused or ended still writes its report.
            self._changed.wait_for(lambda: run is not self._training, _POLL_S)
            if run is self._training:
                raise RunStateError(f"run {run_id!r} is training; first run `neurofed pause {run_id}`")
            if ended := run.log.closed:
                run = self._open(run_id)
            try:
                choose_version(run.checkpoints, run.log, model_round)
            finally:
                if ended:
                    run.log.close()
            with contextlib.suppress(CheckpointError):  # the boards do not go back to an untrained model
                self._in_use.follow(run.recent_snapshot)
            self._changed.notify_all()
        self._announce_ended()

    def choose_model(self, run_id: str, pinned_round: int | None = None) -> None:
        """Let the boards follow a run, or pin its model of a round. The run does not change, and may be training.

        Raises:
            CheckpointError: if this model is not stored, or not trained.
            RunNotFoundError: if there is no such run.
            RunStateError: if this aggregator is a guest in its folder.
            StorageError: if the choice cannot be written to the disk.
        """
        self._require_owner()
        with self._read_locks[run_id]:  # so that it is not deleted meanwhile
            run = self.get(run_id).recent_snapshot
            self._require_folder(run_id)
            if pinned_round is None:
                self._in_use.follow(run)
            else:
                self._in_use.pin(run, pinned_round)
        with self._changed:
            self._changed.notify_all()

    def unpin_model(self, name: str) -> None:
        """End a pin, see `ModelsInUse.unpin`."""
        self._require_owner()
        self._in_use.unpin(name)
        with self._changed:
            self._changed.notify_all()

    def score_sites(self, request: ScoreSitesRequest) -> ScoreSitesResponse:
        """Wait until the workers have scored stored models. Errors are those of `load_models` and `SiteRequests`."""
        choices = map(split_model_choice, request.models[: MAX_MODELS + 1])
        models, data = load_models([(self.find_folder(run_id), choice) for run_id, choice in choices], request.data)
        return self._site_requests.score(models, data, request.timeout_s or DEFAULT_TIMEOUT_S)

    def find_folder(self, run_id: str) -> Path:
        """The folder of a run, whose log is not read. Raises `RunNotFoundError` if there is no such run."""
        if all(row.entry.run_id != run_id for row in self._store.rows()):
            raise RunNotFoundError(f"no run named {run_id[:80]!r}; see `neurofed runs`")
        self._require_folder(run_id)
        return self._folder / run_id

    def list_models_in_use(self) -> list[ModelInUse]:
        """The model in use for each data name."""
        return self._in_use.entries()

    def get(self, run_id: str = "") -> Run:
        """A run by name, or the newest. A run that has ended has a closed log, and can only be read.

        Raises:
            DataError: if its log is damaged.
            RunNotFoundError: if there is no such run.
            RunStateError: if another process is writing to the run.
        """
        rows = [row.entry.run_id for row in self._store.rows()]
        run_id = run_id or (rows[-1] if rows else "")
        if run_id not in rows:
            if not run_id:
                raise RunNotFoundError("this aggregator has no runs yet; start one with `neurofed submit`")
            known = ", ".join(rows[-10:]) or "none"
            raise RunNotFoundError(f"no run named {run_id!r} (the newest: {known}); see `neurofed runs`")
        with self._read_locks[run_id]:
            if run_id in self._runs:
                return self._runs[run_id]
            self._require_folder(run_id)  # opening the run would make an empty one
            run = Run(self._folder / run_id, self._test_folders, read_only=True)
            if not run.finished:
                run.log.require_no_writer()
            return run

    def entries(self) -> list[RunEntry]:
        """The runs, newest first."""
        # The index knows the run in training as it was at its last checkpoint, its log knows it now.
        training = self._training
        now = make_entry(*training.log.summary()) if training else RunEntry()
        return [now if row.entry.run_id == now.run_id else row.entry for row in reversed(self._store.rows())]

    def list_unfinished(self) -> list[Run]:
        """The runs that train or wait here, in the order of submission."""
        runs = (self._runs.get(row.entry.run_id) for row in self._store.rows())
        return [run for run in runs if run and not run.finished]

    def assess_standing_runs(self) -> list[StandingRunHealth]:
        """The health of each standing run that has not ended, in the order of submission."""
        runs = (self._runs.get(row.entry.run_id) for row in self._store.rows() if row.entry.standing)
        return [run.assess_health(self._fleet) for run in runs if run]

    def close(self, *, stop: bool) -> None:
        """Stop training, close all logs, and wait for the thread.

        Args:
            stop: whether to stop the unfinished runs; otherwise the next aggregator continues them.
        """
        with self._changed:
            self._closing = True
            self._changed.notify_all()
            if self._training and stop:
                self._training.stop(at_once=True)
            elif self._training:
                self._training.suspend()
            for run in self._runs.values():
                if stop and run is not self._training and run.log.state == RunState.RUN_STATE_WAITING:
                    self._finish_untrained(run)
        if self._thread.is_alive():
            self._thread.join()
        self._site_requests.answer(lambda: False)
        for run in self._runs.values():
            run.log.close()
        self._store.close()

    # -- inside

    def _wake(self) -> None:
        with self._changed:
            self._changed.notify_all()

    def _open(self, run_id: str) -> Run:
        """Open a run for writing, and update its entry in the list with each event."""
        list_shown = partial(self.shown.list_rounds, run_id)
        run = self._runs[run_id] = Run(self._folder / run_id, self._test_folders, list_shown_rounds=list_shown)

        def index(event: monitor_pb2.Event) -> None:
            if event.WhichOneof("payload") in _INDEXED_EVENTS:
                self._store.put(*run.log.summary(), run.log.whole_bytes)
                if line := _describe_event(event):
                    _LOG.info("run %s %s", run_id, line)
            if event.HasField("run_finished"):
                self._fleet.end_run(run_id)
            if event.checkpoint_written.unfinished:
                if event.checkpoint_written.round == 1:  # the checkpoint of round 0 has no event
                    self._in_use.observe(run.recent_snapshot, 0, 0)
            elif event.HasField("checkpoint_written"):
                saved = event.checkpoint_written
                model_round = saved.model_round if saved.HasField("model_round") else saved.round
                self._in_use.observe(run.recent_snapshot, saved.round, model_round)
            elif event.model_chosen.automatic:
                recent = run.recent_snapshot
                self._in_use.observe(recent, recent.spec.rounds, event.model_chosen.model_round)
            elif event.replacement_checked.earlier_run and not is_standing((recent := run.recent_snapshot).spec):
                # A continual run compares before the checkpoint of its cycle, and any other run after its last one
                self._in_use.observe(recent, recent.spec.rounds, event.replacement_checked.round)

        run.find_rival = lambda model_round: self._in_use.find_rival(run.recent_snapshot, model_round)
        run.name_deployed = lambda: self._in_use.name_model(run.recent_snapshot.spec.data)
        run.lend_workers = self._site_requests.answer
        run.log.subscribe(index)
        run.take_over()
        return run

    def _take_back(self, run_id: str) -> None:
        """Undo a submission. The queue's thread has not seen the run yet."""
        if run := self._runs.pop(run_id, None):
            run.log.close()
            if run.log.seq:
                self._store.remove(run_id)
                move_to_trash(run.folder)
                empty_trash(self._folder)

    def _find_ended(self, run_id: str) -> RunEntry:
        entry = next((entry for entry in self.entries() if entry.run_id == run_id), None)
        if entry is None:
            raise RunNotFoundError(f"no run named {run_id!r}; see `neurofed runs`")
        if not is_over(entry.state):
            raise RunStateError(f"run {run_id!r} has not ended: stop it first")
        return entry

    def _require_unused(self, folder: Path) -> None:
        if self._single_run:
            require_unused(folder)
        else:
            require_unused(folder, self._in_use.get_choices(), self._fleet.roster())

    def _move_to_trash(self, folder: Path) -> None:
        with borrow_folder(self._folder) if self._single_run else contextlib.nullcontext():
            self._require_unused(folder)
            move_to_trash(folder)

    def _announce_ended(self) -> None:
        if not self._single_run:  # the workers of a single run keep their state in its folder
            with self._changed:
                ended = self._gone.list_ended(self.entries())
                ended.refused_cycles.update(self._list_refused_cycles())
                self._fleet.announce_ended(ended)

    def _list_refused_cycles(self) -> dict[str, str]:
        """Why a continual run has refused its last cycle, by the name of its data."""
        runs = (run.recent_snapshot for run in self._runs.values() if not run.finished)
        return {run.spec.data: text for run in runs if is_standing(run.spec) and (text := describe_refused_model(run))}

    def _require_owner(self) -> None:
        if self._single_run:
            raise RunStateError("the aggregator of `neurofed run` deploys no models: do this with `neurofed server`")

    def _require_folder(self, run_id: str) -> None:
        if not (self._folder / run_id / EVENTS_FILE).exists():
            raise RunNotFoundError(f"the folder of run {run_id!r} is missing in {self._folder}: restore it")

    def _find_open_snapshot(self, run_id: str) -> monitor_pb2.Snapshot | None:
        run = self._runs.get(run_id)
        return run.recent_snapshot if run else None

    def _finish_untrained(self, run: Run) -> None:
        error = StoppedError("the run was stopped while it was paused or waiting for other runs")
        state = RunState.RUN_STATE_STOPPED
        run.finish(monitor_pb2.RunFinished(state=state, reason=str(error), exit_code=error.exit_code))

    def _train_queued_runs(self) -> None:
        while (found := self._await_next_run()) is not None:
            run, position = found
            try:
                run.train(self._fleet, position, self._distributor)
            except Exception:
                _LOG.exception("cannot continue run %s", run.run_id)
                run.log.close()
            with self._changed:
                self._training = None
                self._changed.notify_all()
                if run.stop_came_too_late and not run.log.closed:
                    self._finish_untrained(run)
                self._announce_ended()

    def _await_next_run(self) -> tuple[Run, int] | None:
        """Wait for the first run in the queue, and return it with its number; None if the queue is closed."""
        while True:
            self._site_requests.answer(lambda: not self._closing)  # without the lock, because it takes long
            with self._changed:
                if self._closing:
                    return None
                if found := self._find_next_run():
                    self._training = found[0]
                    return found
                self._handle_idle()

    def _find_next_run(self) -> tuple[Run, int] | None:
        workers = [worker for worker in self._fleet.workers() if worker.connected]
        for row in self._store.rows():
            run = self._runs.get(row.entry.run_id)
            if not run or run.log.closed or run.log.state != RunState.RUN_STATE_WAITING:
                continue
            if self._single_run or run.may_take_turn(self._fleet):
                return run, row.position
            if not workers:  # no later run could train either, so the order stays
                break
        return None

    def _handle_idle(self) -> None:
        """Continue the runs whose wait is over. If there is none, hand out the models in use, and wait a little."""
        waiting = [run for run in self._runs.values() if run.is_waiting]
        awake = [run for run in waiting if run.resume_if_due(self._fleet)]
        if awake:
            return
        self._distributor.distribute()
        for run_id in self.shown.expire():
            open_checkpoints(self._folder / run_id).delete_unused()
        due_s = [left_s for run in waiting if (left_s := run.count_down()) > 0]
        if not self._site_requests.is_waiting:
            self._changed.wait(min([_POLL_S, *due_s]))


def _describe_event(event: monitor_pb2.Event) -> str:
    """What the process log tells of an event; empty where that is nothing."""
    match event.WhichOneof("payload"):
        case "run_submitted":
            return f"is queued: {one_line(event.run_submitted.spec.workload)}"
        case "workers_awaited":
            awaited = event.workers_awaited
            progress = f"{len(awaited.joined)} of {awaited.wanted} are here"
            return f"waits for workers: {one_line(awaited.reason) or progress}"
        case "run_started":
            return f"begins with round {event.run_started.first_round}"
        case "run_paused":
            wait = event.run_paused
            return f"rests {format_wait_condition(wait)}".rstrip() + (f", after: {wait.fault}" if wait.fault else "")
        case "run_finished":
            end = event.run_finished
            state = run_state_name(end.state)
            return f"has {state}: {one_line(end.reason)}" if end.reason else f"has {state}"
    return ""


def _has_events(path: Path) -> bool:
    """Whether a log has an event. An interrupted submission leaves a log without a complete line."""
    try:
        return path.exists() and next(read_events(path), None) is not None
    except DataError:
        return True
