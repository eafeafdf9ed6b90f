"""Which run the boards follow, and what is stored of that."""

from __future__ import annotations

import shutil
import time

import numpy as np
import pytest

from neurofed.errors import CheckpointError, StorageError
from neurofed.events.log import EventLog, fold_log
from neurofed.options.plan import RunPlan
from neurofed.options.standing import ends_burst
from neurofed.v1 import monitor_pb2 as m
from neurofed.v1.control_pb2 import RunSpec, RunState
from server.models.deployments import COPY_FILE, IN_USE_FILE, read_round_in_use
from server.models.usage import open_checkpoints
from server.models.versions import load_version
from server.rounds.checkpoint import MODEL_ROUND_KEY, Checkpoint
from server.runs.index import make_entry
from server.runs.models_in_use import ModelsInUse
from server.runs.shown_models import ShownModels

STANDING = {"every_s": 60, "burst": 2, "rounds": 99}


class RunsFolder:
    """Writes runs as an aggregator does, and shows their checkpoints to `ModelsInUse`."""

    def __init__(self, folder):
        self.folder, self.order, self.clock = folder, [], time.time
        self.shown = ShownModels()
        self.restart()

    def restart(self, **options):
        self.in_use = ModelsInUse(self.folder, self._list_runs, **options)

    def _list_runs(self):
        entries = [make_entry(fold_log(path), None) for path in self.folder.glob("*/events.jsonl")]
        return sorted(entries, key=lambda entry: self.order.index(entry.run_id))

    def read(self, name):
        return fold_log(self.folder / name / "events.jsonl")

    def emit(self, name, *payloads):
        with EventLog(self.folder / name / "events.jsonl", clock=self.clock) as log:
            for payload in payloads:
                log.emit(payload)

    def submit(self, name, trained=0, **options):
        (self.folder / name).mkdir()
        self.order = [*(other for other in self.order if other != name), name]
        time.sleep(0.002)  # runs are told apart by the time of their submission
        self.emit(name, m.RunSubmitted(run_id=name, spec=RunSpec(**{"data": "camera", "rounds": 2, **options})))
        self.train(name, trained)

    def compare(self, name, model_round, *, replaces=True):
        if rival := self.in_use.find_rival(self.read(name), model_round):
            names = {"earlier_run": rival.run_id, "earlier_round": rival.round_number}
            self.emit(name, m.ReplacementChecked(round=model_round, replaces=replaces, **names))

    def train(self, name, rounds, model_round=None, *, is_worse=False):
        for _ in range(rounds):
            number = len(self.read(name).rounds) + 1
            model, state = (number, {}) if model_round is None else (model_round, {MODEL_ROUND_KEY: model_round})
            store = open_checkpoints(self.folder / name, lambda: self.shown.list_rounds(name))
            store.save(Checkpoint(number, {"weight": np.array([model])}, state))
            self.emit(name, m.RoundStarted(round=number), m.CheckpointWritten(round=number))
            options = self.read(name).spec
            if number == options.rounds or ends_burst(options, number):
                self.compare(name, model, replaces=not is_worse)
            self.in_use.observe(self.read(name), number, model)

    def stop(self, name):
        self.emit(name, m.RunFinished(state=RunState.RUN_STATE_STOPPED))

    @property
    def model(self):
        model = self.in_use.list_models().get("camera")
        return model and f"{model.run_id}@{model.round_number}"


@pytest.fixture
def runs(tmp_path):
    return RunsFolder(tmp_path)


def test_the_first_run_is_used_at_once_and_a_later_one_when_it_is_finished(runs):
    runs.submit("first", 1)
    runs.submit("later", 1)
    assert (runs.model, runs.in_use.follows(runs.read("later"))) == ("first@1", False)
    runs.train("later", 1)
    runs.train("first", 1)
    runs.submit("other", 2, data="audio")
    runs.submit("generated", 2, data="")
    assert runs.model == "later@2"


def test_the_order_of_submission_counts_whatever_the_clock_says(runs):
    runs.submit("first", 2)
    runs.submit("trial", 1)
    runs.in_use.follow(runs.read("first"))
    runs.clock = lambda: time.time() - 3600
    runs.restart()
    runs.train("trial", 1)
    assert runs.model == "first@2"
    runs.submit("later", 2)
    assert runs.read("later").started_unix_s < runs.read("first").started_unix_s
    assert runs.model == "later@2"


def test_only_the_model_of_the_boards_is_in_use(runs):
    def read_rounds():
        return [read_round_in_use(runs.folder, runs.read(name)) for name in ("first", "later")]

    runs.submit("first", 2)
    runs.submit("later", 2)
    assert read_rounds() == [-1, None]
    runs.in_use.pin(runs.read("first"), 1)
    assert read_rounds() == [1, -1]


def test_refused_and_untrained_models_are_never_used(runs):
    runs.submit("door", 1, rounds=3)
    runs.train("door", 2, model_round=1)
    runs.submit("refused", initial="door")
    runs.train("refused", 2, model_round=0)
    assert runs.model == "door@1"
    with pytest.raises(CheckpointError, match="round 3 is not stored"):
        runs.in_use.pin(runs.read("door"), 3)
    runs.submit("queued")
    with pytest.raises(CheckpointError, match="not trained"):
        runs.in_use.follow(runs.read("queued"))


@pytest.mark.slow
def test_a_run_yields_to_a_later_one_until_that_has_ended(runs):
    runs.submit("old", 2, **STANDING)
    runs.submit("experiment")
    runs.train("experiment", 2, is_worse=True)
    runs.submit("new", 1, **STANDING)
    assert runs.model == "old@2"
    runs.train("new", 1)
    runs.train("old", 2)
    assert runs.model == "new@2"
    runs.stop("new")
    assert runs.model == "new@2"
    runs.train("old", 2)
    assert runs.model == "old@6"
    runs.stop("old")
    runs.submit("last", 2)
    assert runs.model == "last@2"


def test_a_choice_holds_against_earlier_runs_also_after_a_restart(runs):
    runs.submit("door", 2)
    runs.submit("yard", 2, **STANDING)
    runs.in_use.follow(runs.read("door"))
    runs.restart()
    runs.train("yard", 2)
    assert runs.model == "door@2"
    runs.submit("later", 2)
    assert runs.model == "later@2"


def test_a_pinned_model_is_kept_while_its_run_trains(runs):
    runs.submit("yard", 2, **STANDING)
    runs.train("yard", 1, model_round=2)
    for model_round in (1, 2):
        runs.in_use.pin(runs.read("yard"), model_round)
    runs.train("yard", 5)
    runs.restart()
    assert (runs.model, runs.in_use.follows(runs.read("yard"))) == ("yard@2", False)
    assert load_version(runs.folder / "yard", 2).model["weight"] == [2]
    assert [path.name for path in runs.folder.glob("yard/**/pinned-*")] == ["pinned-000002.safetensors"]
    runs.in_use.unpin("yard")
    assert runs.model == "yard@8"


def test_the_models_that_are_shown_or_are_a_start_outlast_the_pruning(runs):
    runs.submit("yard", 2, rounds=99)
    runs.shown.add_deployed("yard", 2)
    runs.submit("tuned", initial="yard@1")
    runs.train("yard", 5)
    runs.in_use.pin(runs.read("yard"), 2)
    assert [load_version(runs.folder / "yard", n).model["weight"] for n in (1, 2)] == [[1], [2]]
    runs.train("tuned", 1)
    runs.train("yard", 1)
    assert not list(runs.folder.glob("yard/checkpoints/used-*"))


def test_the_deployed_model_stays_while_a_guest_continues_its_run(runs):
    runs.submit("door", 1, rounds=99)
    runs.restart(stored=False)
    runs.train("door", 4)
    assert load_version(runs.folder / "door", 1).model["weight"] == [1]


def test_an_operators_choice_outlasts_a_damaged_file(runs):
    runs.submit("door", 2)
    runs.submit("trial", 2)
    runs.in_use.follow(runs.read("door"))
    (runs.folder / IN_USE_FILE).write_text("")
    runs.restart()
    assert runs.model == "door@2"


def test_a_new_run_with_the_name_of_a_deleted_one_is_another_run(runs, caplog):
    runs.submit("door", 2)
    shutil.rmtree(runs.folder / "door")
    runs.restart()
    assert "the folder of run door is missing" in caplog.text
    runs.submit("door", 1, rounds=3)
    assert (runs.model, runs.in_use.entries()[0].missing) == ("door@2", True)
    runs.train("door", 2)
    assert (runs.model, runs.in_use.entries()[0].missing) == ("door@3", False)


@pytest.mark.parametrize("content", [None, "", "[]", '{"version": 1, "choices": [{"data": "camera"}]}'])
def test_without_a_readable_file_the_runs_decide(runs, content):
    runs.submit("older", 2)
    runs.submit("door", 2)
    runs.submit("unfinished", 1)
    runs.submit("standing", 2, **STANDING, data="audio")
    runs.submit("experiment", data="audio")
    runs.train("experiment", 2, is_worse=True)
    before, path = runs.in_use.entries(), runs.folder / IN_USE_FILE
    (runs.folder / COPY_FILE).unlink()
    path.unlink() if content is None else path.write_text(content)
    runs.restart()
    assert runs.in_use.entries() == before
    assert path.with_suffix(".json.damaged").exists() == (content is not None)


@pytest.mark.parametrize("is_file_lost", [False, True])
def test_no_deletion_or_lost_file_deploys_a_refused_model(runs, is_file_lost):
    runs.submit("older", 2)
    runs.submit("good", 2)
    runs.submit("bad", **STANDING)
    runs.train("bad", 2, is_worse=True)
    shutil.rmtree(runs.folder / "good")
    runs.in_use.forget("good")
    assert runs.model is None
    runs.in_use.observe(runs.read("bad"), 4, 2)  # its next cycle keeps that model
    for name in (IN_USE_FILE, COPY_FILE) * is_file_lost:
        (runs.folder / name).unlink()
    runs.restart()
    assert runs.model == ("older@2" if is_file_lost else None)


@pytest.mark.parametrize("is_of_0_10", [False, True])
def test_a_guests_run_is_not_deployed(runs, is_of_0_10):
    runs.restart(stored=False)
    runs.submit("study")
    if is_of_0_10:
        (runs.folder / "study/simulation.json").touch()
    else:
        runs.emit("study", m.RunSubmitted(run_id="study", spec=runs.read("study").spec, is_guest=True))
    runs.train("study", 2)
    runs.restart()
    assert runs.model is None


def test_an_aggregator_for_one_run_leaves_the_choice_alone(runs):
    runs.submit("door", 2)
    runs.restart(stored=False)
    runs.submit("local", 2)
    runs.restart()
    assert runs.model == "door@2"


def test_a_choice_that_cannot_be_stored_is_not_made_and_training_goes_on(runs):
    runs.submit("door", 1)
    (runs.folder / IN_USE_FILE).unlink()
    (runs.folder / IN_USE_FILE).mkdir()
    with pytest.raises(StorageError):
        runs.in_use.pin(runs.read("door"), 1)
    runs.train("door", 1)
    assert runs.model == "door@2"


def test_a_comparison_counts_only_against_the_model_that_is_still_deployed(runs):
    runs.submit("first", 2, **STANDING)
    runs.submit("later", 1)
    runs.compare("later", 2)
    runs.train("first", 2)
    runs.in_use.observe(runs.read("later"), 2, 2)
    assert runs.model == "first@4"


def test_a_run_takes_over_only_after_it_has_chosen_its_model(runs):
    runs.submit("first", 2)
    runs.submit("later")
    runs.emit("later", RunPlan(start="shipped", rounds=2, choice="compared").to_event())
    runs.train("later", 2)
    assert runs.model == "first@2"
    runs.emit("later", m.ModelChosen(automatic=True))
    runs.in_use.observe(runs.read("later"), 2, 0)
    assert runs.model == "first@2"
    runs.compare("later", 0)
    runs.in_use.observe(runs.read("later"), 2, 0)
    assert runs.model == "later@0"


@pytest.mark.parametrize(("options", "expected"), [({"rounds": 99}, [0, 0, 0, 0]), (STANDING, [0, 2, 2, 4])])
def test_boards_get_no_model_before_its_comparison(runs, options, expected):
    runs.submit("first", **options)
    runs.emit("first", RunPlan(start="sums", rounds=99, choice="compared").to_event())
    for model_round in expected:
        assert not runs.in_use.follows(runs.read("first"))
        runs.train("first", 1)
        assert runs.model == f"first@{model_round}"
        runs.restart()
        assert runs.model == f"first@{model_round}"
