"""Decides which model the boards predict with, for each data name.

The boards follow one run: they get each model that it accepts, after any comparison with its start. They switch to
another run only after `server.choice.deployment` has compared the two models. A pin holds them at one model meanwhile.
Unless an operator chooses, a model replaces the deployed one only in `ModelsInUse._propose`.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Iterable
from dataclasses import replace
from pathlib import Path
from typing import Final

from neurofed.errors import CheckpointError, DataError, NeuroFedError, RunNotFoundError, StorageError
from neurofed.events.log import summarize_log
from neurofed.events.summary import is_over
from neurofed.options.plan import read_plan
from neurofed.options.standing import is_standing
from neurofed.report.decision import is_undeployed
from neurofed.report.in_use import describe_missing
from neurofed.storage.run_folder import EVENTS_FILE
from neurofed.v1.control_pb2 import ModelInUse, RunEntry, RunSpec
from neurofed.v1.monitor_pb2 import Snapshot
from server.models.deployments import DataChoice, RunModel, read_choices, set_aside_choices, write_choices
from server.models.usage import open_checkpoints
from server.models.versions import load_version, load_versions, require_version
from server.planning import is_trained
from server.rounds.checkpoint import Checkpoint
from server.runs.ownership import is_guest_run

_LOG = logging.getLogger(__name__)
_KEEP_RUNS: Final = 50


class ModelsInUse:
    """The model in use for each data name. Runs without private data have the empty name. Thread-safe.

    Args:
        folder: folder that holds the runs.
        list_runs: returns the runs, in the order of their submission.
        stored: whether the choices outlast this process. Those of an aggregator for a single run do not.
    """

    def __init__(self, folder: Path, list_runs: Callable[[], Iterable[RunEntry]], *, stored: bool = True) -> None:
        self._folder, self._list_runs = folder, list_runs
        self._is_stored = stored
        self._lock = threading.RLock()
        self._choices: dict[str, DataChoice] = {}
        self._saved: dict[str, DataChoice] | None = {}
        if stored:
            self._load()

    def list_models(self) -> dict[str, RunModel]:
        """The models in use by data name, in the order in which the names got their first model."""
        with self._lock:
            return {data: choice.model for data, choice in self._choices.items()}

    def get_choices(self) -> dict[str, DataChoice]:
        """The choices by data name. On a full disk, they are newer than the stored ones."""
        with self._lock:
            return dict(self._choices)

    def name_model(self, data: str) -> str:
        """The deployed model of a data name as `RUN@ROUND`; empty if there is none."""
        model = self.list_models().get(data) if self._is_stored else None
        return f"{model.run_id}@{model.round_number}" if model else ""

    def follows(self, run: Snapshot) -> bool:
        """Whether boards may predict with the models in the tasks of a run."""
        plan = read_plan(run)
        if plan.guards_model(run.spec) or plan.holds_back_models(run.spec) or plan.awaits_sums(run.spec):
            return False
        choice = self._choices.get(run.spec.data)
        return choice is None or (choice.pinned is None and choice.followed.is_of(run))

    def entries(self) -> list[ModelInUse]:
        """The choices, as the control service and the page show them."""
        known = {run.run_id: run for run in self._list_runs()}
        return [
            ModelInUse(
                data=data,
                run_id=choice.model.run_id,
                round=choice.model.round_number,
                pinned=choice.pinned is not None,
                followed_run_id=choice.followed.run_id,
                followed_round=choice.followed.round_number,
                missing=self._find_run(choice.model) is None,
                run_ids=[name for name in reversed(choice.runs) if name in known and (self._folder / name).is_dir()],
            )
            for data, choice in self.get_choices().items()
        ]

    def observe(self, run: Snapshot, last_round: int, model_round: int) -> None:
        """Take note of a run's checkpoint after `last_round`, which has the model of `model_round`."""
        data = run.spec.data
        plan = read_plan(run)
        if plan.holds_back(run.spec, last_round):
            if last_round > 1:
                return
            model_round = 0
        model = RunModel(run.run_id, run.started_unix_s, model_round)
        if plan.chooses_final_model(run.spec) and last_round >= plan.rounds and not run.HasField("hand_over"):
            return  # the run may not keep its last model
        with self._lock:
            choice = self._choices.get(data)
            if choice is None:
                may_replace = (bool(model_round) or plan.has_trained_start) and not is_undeployed(run, model_round)
            else:
                may_replace = choice.followed.is_of(run) or self._takes_over(run, last_round, model_round, choice)
            if may_replace:
                self._propose(run, model)
            elif choice and last_round >= run.spec.rounds and not self._awaits_comparison(run, model_round):
                kept = f"{_format_data(data)}: the workers keep the model of run {choice.model.run_id}"
                _LOG.info("%s; `neurofed use %s` gives them that of the new run", kept, run.run_id)
            if data in self._choices:
                self._choices[data] = _add_run(self._choices[data], run.run_id)
            self.save_or_warn()

    def find_rival(self, run: Snapshot, model_round: int) -> RunModel | None:
        """The model of another run that this one would replace. The run must compare the two, and log the result."""
        with self._lock:
            choice = self._choices.get(run.spec.data)
            if choice is None or choice.followed.is_of(run) or not _is_own_model(run, model_round):
                return None
            followed = self._find_run(choice.followed)
            return choice.followed if followed and self._has_turn(run, choice, followed) else None

    def follow(self, run: Snapshot) -> None:
        """Let the boards follow a run, and end a pin.

        Raises:
            CheckpointError: if the run has no trained model.
            StorageError: if the choice cannot be stored. It is then unchanged.
        """
        with self._lock:
            model = _require_trained(run, self._load_finished(run.run_id))
            choice = _follow(self._choices.get(run.spec.data), run, model)
            last = next(reversed([entry.run_id for entry in self._list_runs()]), "")
            self._change(run.spec.data, replace(choice, chosen_unix_s=time.time(), chosen_after=last, pinned=None))

    def pin(self, run: Snapshot, model_round: int) -> None:
        """Hold the boards at one model of a run, and keep its checkpoint.

        Raises:
            CheckpointError: if this model is not stored, or not trained.
            StorageError: if the choice cannot be stored. It is then unchanged.
        """
        store = open_checkpoints(self._folder / run.run_id)
        checkpoint = require_version(load_versions(store), model_round)
        model = _require_trained(run, checkpoint)
        with self._lock:
            store.pin(checkpoint)
            choice = self._choices.get(run.spec.data)
            if choice is None:
                choice = _follow(None, run, _require_trained(run, self._load_finished(run.run_id) or checkpoint))
            self._change(run.spec.data, replace(_add_run(choice, run.run_id), pinned=model))

    def unpin(self, name: str) -> None:
        """End the pin of a data name, or of a run's model.

        Raises:
            RunNotFoundError: if there is no such pin.
            StorageError: if the choice cannot be stored. It is then unchanged.
        """
        with self._lock:
            pins = {data: choice.pinned.run_id for data, choice in self._choices.items() if choice.pinned}
            data = name if name in pins else next((data for data, run_id in pins.items() if run_id == name), None)
            if data is None:
                pinned = ", ".join(data or run_id for data, run_id in pins.items()) or "none"
                raise RunNotFoundError(f"no model is pinned for {name!r} (pinned: {pinned}); see `neurofed use`")
            self._change(data, replace(self._choices[data], pinned=None))

    def forget(self, run_id: str) -> None:
        """Forget a deleted run, which must have no pin. No other model is deployed in place of its own."""
        with self._lock:
            for data, choice in list(self._choices.items()):
                runs = tuple(name for name in choice.runs if name != run_id)
                if choice.followed.run_id != run_id:
                    self._choices[data] = replace(choice, runs=runs)
                elif choice.pinned:
                    self._choices[data] = DataChoice(choice.pinned, pinned=choice.pinned, runs=runs)
                else:
                    del self._choices[data]
            self.save_or_warn()

    def _propose(self, run: Snapshot, candidate: RunModel) -> None:
        """Replace the followed model by a newer one of its run, or by that of a run whose turn it is."""
        data = run.spec.data
        choice = self._choices.get(data)
        if choice and choice.followed.is_of(run):
            self._choices[data] = replace(choice, followed=candidate)
        else:
            self._choices[data] = _follow(choice, run, candidate)
            _LOG.info("%s", _describe_choice(data, self._choices[data]))

    def _takes_over(self, run: Snapshot, last_round: int, model_round: int, choice: DataChoice) -> bool:
        """Whether a run replaces the one that the boards follow. Only a missing model needs no comparison."""
        if self._find_run(choice.followed) is None:
            is_candidate = _is_own_model(run, model_round) and not is_undeployed(run, model_round)
            return _is_ready(run.spec, last_round) and is_candidate
        rival = self.find_rival(run, model_round)
        return rival is not None and _is_compared(run, model_round, rival) and run.deployment.replaces

    def _awaits_comparison(self, run: Snapshot, model_round: int) -> bool:
        rival = self.find_rival(run, model_round)
        return rival is not None and not _is_compared(run, model_round, rival)

    def _has_turn(self, run: Snapshot, choice: DataChoice, followed: RunEntry) -> bool:
        """A run yields to what an operator has chosen since its submission, and to a later run that has not ended."""
        places = {entry.run_id: place for place, entry in enumerate(self._list_runs())}
        place = places.get(run.run_id, len(places))
        chosen_place = places.get(choice.chosen_after)
        # If that run is deleted, only the time of the choice is left
        is_after_choice = run.started_unix_s > choice.chosen_unix_s if chosen_place is None else place > chosen_place
        return is_after_choice and (place > places[followed.run_id] or is_over(followed.state))

    def _find_run(self, model: RunModel) -> RunEntry | None:
        """The run of a model; None if its folder was deleted or renamed."""
        if not (self._folder / model.run_id / EVENTS_FILE).exists():
            return None
        return next((run for run in self._list_runs() if model.is_of(run)), None)

    def _load_finished(self, run_id: str) -> Checkpoint | None:
        checkpoint = load_version(self._folder / run_id)
        return checkpoint if checkpoint and checkpoint.is_finished else None

    def _load(self) -> None:
        try:
            stored = read_choices(self._folder)
        except DataError as error:
            _LOG.warning("%s, so the deployed models are chosen again: check them with `neurofed use`", error)
            stored = None
            try:
                set_aside_choices(self._folder)
            except StorageError as failure:
                _LOG.warning("%s", failure)
        self._choices = dict(stored or {})
        if stored:
            self._saved = None  # the file or its copy may need a repair
            self._check_choices()
        if stored is None:
            self._choose_from_runs()
            self._restore_pins()
        self.save_or_warn()

    def _check_choices(self) -> None:
        """Take up what has happened to the runs while no aggregator ran."""
        for data, choice in self.get_choices().items():
            if self._find_run(choice.model) is None:
                _LOG.warning("%s: %s", _format_data(data), describe_missing(choice.model.run_id))
            run = self._read_run(choice.followed.run_id) if self._find_run(choice.followed) else None
            newest = self._read_newest(run.run_id) if run else None
            if run and newest and not _awaits_decision(run, newest):
                self._propose(run, replace(choice.followed, round_number=newest.model_round))

    def _restore_pins(self) -> None:
        """Without stored choices, the pinned checkpoints tell what was pinned."""
        for entry in self._list_runs():
            pinned_round = open_checkpoints(self._folder / entry.run_id).find_pinned_round()
            if pinned_round is not None and (run := self._read_run(entry.run_id)):
                model = RunModel(run.run_id, run.started_unix_s, pinned_round)
                choice = self._choices.get(run.spec.data) or _follow(None, run, model)
                self._choices[run.spec.data] = replace(_add_run(choice, run.run_id), pinned=model)

    def _read_run(self, run_id: str, read: Callable[[Path], Snapshot | None] = summarize_log) -> Snapshot | None:
        try:
            return read(self._folder / run_id / EVENTS_FILE)
        except (NeuroFedError, FileNotFoundError):  # the list of runs has logged the reason
            return None

    def _choose_from_runs(self) -> None:
        """Choose without a stored choice: the newest standing run, else the newest finished run, else any.

        A guest's model and a refused one are left out.
        """
        ranked: dict[str, list[tuple[tuple[bool, bool], Snapshot]]] = {}
        for entry in self._list_runs():
            run = self._read_run(entry.run_id, _summarize_unless_guest)
            if run and (entry.round or run.HasField("hand_over")):
                is_ready = _is_ready(run.spec, entry.round)
                rank = is_ready and is_standing(run.spec) and not is_over(entry.state), is_ready
                ranked.setdefault(run.spec.data, []).append((rank, run))
        for data, runs in ranked.items():
            for _, run in sorted(runs, key=lambda pair: pair[0])[::-1]:  # of equal ones, the last submitted
                if model := self._find_accepted(run):
                    names = tuple(run.run_id for _, run in runs[-_KEEP_RUNS:])
                    self._choices[data] = replace(_follow(None, run, model), runs=names)
                    _LOG.info("%s: no choice was stored, so the workers follow run %s", _format_data(data), run.run_id)
                    break

    def _find_accepted(self, run: Snapshot) -> RunModel | None:
        """The newest model that a run has made and accepted. None if its last comparison with the boards' was lost."""
        saved = self._read_newest(run.run_id)
        if saved and _awaits_decision(run, saved):
            saved = open_checkpoints(self._folder / run.run_id).load_fallback()
        if saved is None or is_undeployed(run, run.deployment.round):
            return None
        is_own = saved.model_round or (is_trained(run, saved) and not run.spec.initial)
        return _require_trained(run, saved) if is_own else None

    def _read_newest(self, run_id: str) -> Checkpoint | None:
        try:
            return self._load_finished(run_id)
        except CheckpointError as error:
            _LOG.warning("run %s has no model to deploy: %s", run_id, error)
            return None

    def _change(self, data: str, choice: DataChoice) -> None:
        """Store a choice of the user, and release the checkpoint of an earlier pin."""
        earlier, choices = self._choices.get(data), {**self._choices, data: choice}
        self._save(choices)
        self._choices = choices
        if earlier and (released := earlier.pinned):
            kept = choice.pinned.round_number if choice.pinned and choice.pinned.run_id == released.run_id else None
            open_checkpoints(self._folder / released.run_id).unpin(kept)
        _LOG.info("%s", _describe_choice(data, choice))

    def _save(self, choices: dict[str, DataChoice]) -> None:
        if self._is_stored and choices != self._saved:
            write_choices(self._folder, choices)
            self._saved = dict(choices)

    def save_or_warn(self) -> None:
        """Store the choices if the disk takes them."""
        try:
            with self._lock:
                self._save(self._choices)
        except StorageError as error:
            _LOG.warning("the choice of the deployed model is not stored until the next checkpoint: %s", error)


def _format_data(data: str) -> str:
    return f"data {data}" if data else "no local data"


def _describe_choice(data: str, choice: DataChoice) -> str:
    pin = f"{choice.pinned.run_id}@{choice.pinned.round_number} is pinned; without the pin, " if choice.pinned else ""
    return f"{_format_data(data)}: {pin}the workers follow run {choice.followed.run_id}"


def _is_own_model(run: Snapshot, model_round: int) -> bool:
    """Whether a run has made this model. That of `--initial` is another run's."""
    return model_round > 0 or read_plan(run).start in ("sums", "shipped")


def _summarize_unless_guest(events: Path) -> Snapshot | None:
    return None if is_guest_run(events) else summarize_log(events)


def _awaits_decision(run: Snapshot, saved: Checkpoint) -> bool:
    """Whether a run may still refuse the model of its newest checkpoint."""
    plan = read_plan(run)
    awaits_end = plan.choice == "compared" and plan.chooses_final_model(run.spec) and not run.HasField("hand_over")
    return awaits_end or plan.holds_back(run.spec, saved.round_number)


def _is_compared(run: Snapshot, model_round: int, rival: RunModel) -> bool:
    checked = run.deployment
    return (checked.round, checked.earlier_run, checked.earlier_round) == (
        model_round,
        rival.run_id,
        rival.round_number,
    )


def _is_ready(run: RunSpec, last_round: int) -> bool:
    """Whether a run has trained all its rounds, or a standing run its first burst."""
    return last_round >= run.rounds or (is_standing(run) and last_round >= (run.warm_up or run.burst or 1))


def _follow(earlier: DataChoice | None, run: Snapshot, model: RunModel) -> DataChoice:
    pinned, runs = (earlier.pinned, earlier.runs) if earlier else (None, ())
    return _add_run(DataChoice(model, pinned=pinned, runs=runs), run.run_id)


def _add_run(choice: DataChoice, run_id: str) -> DataChoice:
    return choice if run_id in choice.runs else replace(choice, runs=(*choice.runs, run_id)[-_KEEP_RUNS:])


def _require_trained(run: Snapshot, checkpoint: Checkpoint | None) -> RunModel:
    if checkpoint is None and run.unfinished_round:
        raise CheckpointError(f"run {run.run_id!r} has no finished model: wait for its final head refit, or resume it")
    if checkpoint is None or not is_trained(run, checkpoint):
        raise CheckpointError(f"this model of run {run.run_id!r} is not trained: wait until a round has made one")
    return RunModel(run.run_id, run.started_unix_s, checkpoint.model_round)
