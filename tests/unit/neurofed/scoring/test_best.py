"""The best round: which one it is, that its model stays stored, and that it can be chosen."""

import math
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
from click.testing import CliRunner

import neurofed
from neurofed import metrics
from neurofed.api import trained_model
from neurofed.api.run_folder import find_model, load_latest_checkpoint
from neurofed.cli import cli
from neurofed.errors import CheckpointError
from neurofed.events.log import EventLog, fold_log
from neurofed.options import spec
from neurofed.options.plan import RunPlan
from neurofed.report import report_data
from neurofed.scoring.best import SELECTED, find_best_round
from neurofed.scoring.scores import Evaluation
from neurofed.simulation import run as simulation
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import (
    CheckpointWritten,
    ModelChosen,
    ModelEvaluated,
    ResultReceived,
    RoundStarted,
    RunSubmitted,
    RunUpgraded,
)
from server.models.initial import load_initial
from server.models.lineage import Lineage
from server.models.versions import load_versions, read_best_round, roll_back
from server.privacy.central import ROUNDS_KEY
from server.rounds.checkpoint import Checkpoint, CheckpointStore
from server.runs.run_data import RunDataTracker
from workloads.training.parameters import state_arrays
from workloads.video_classification.task import VideoClassification


class StoredRun:
    """Writes rounds as an aggregator does. Each model is the number of its round."""

    def __init__(self, folder, **options):
        folder.mkdir()
        self.folder, self.store = folder, CheckpointStore(folder / "checkpoints")
        self.log = EventLog(folder / "events.jsonl")
        self.log.emit(RunSubmitted(run_id=folder.name, spec=RunSpec(**options)))

    def score(self, number, scores, **more):
        self.log.emit(RoundStarted(round=number))
        self.log.emit(ModelEvaluated(round=number, metrics=scores, **more))

    def train(self, accuracies, first=1):
        for number, accuracy in enumerate(accuracies, first):
            self.score(number, {"accuracy": accuracy})
            memory = {ROUNDS_KEY: np.array(number)}
            self.store.save(Checkpoint(number, {"w": np.array([number])}, Lineage(noise=2.0).state, memory), self.best)

    @property
    def best(self):
        return find_best_round(self.log.snapshot())

    def load(self, choice):
        return int(load_latest_checkpoint(self.folder, choice).model["w"][0])


@pytest.fixture
def run(tmp_path):
    run = StoredRun(tmp_path / "r", data="camera", privacy="dp")
    yield run
    run.log.close()


@pytest.mark.parametrize(
    ("rounds", "best"),
    [
        ([{"accuracy": 0.5, "loss": 0.1}, {"accuracy": 0.7, "loss": 0.9}, {"accuracy": 0.6, "loss": 0.1}], 2),
        ([{"accuracy": 1.0, "loss": 0.3}, {"accuracy": 1.0, "loss": 0.1}, {"accuracy": 1.0, "loss": 0.2}], 2),
        ([{"loss": 0.3, "error": 9.0}, {"loss": 0.1, "error": 3.0}, {"loss": 0.2, "error": 5.0}], 2),
        ([{"bleu-4": 0.1, "cider": 2.0, "loss": 0.9}, {"bleu-4": 0.2, "cider": 1.0, "loss": 0.1}], 1),
        ([{"psnr-db": 30.0, "loss": 0.2}, {"psnr-db": 29.0, "loss": 0.1}], 1),
        ([{"loss": 0.5}, {"loss": math.nan}, {"loss": -math.inf}, {}], 1),
        ([{}], None),
    ],
)
def test_the_main_score_decides_and_else_the_lower_loss(run, rounds, best):
    for number, scores in enumerate(rounds, 1):
        run.score(number, scores)
    assert run.best == best


def test_a_run_that_balances_classes_does_not_prefer_the_model_of_the_majority(tmp_path):
    run = StoredRun(tmp_path / "r", settings={"balance-classes": "true"})
    run.score(1, {"accuracy": 0.95, "balanced-accuracy": 0.5})
    run.score(2, {"accuracy": 0.85, "balanced-accuracy": 0.8})
    run.log.close()
    assert run.best == 2


def test_refused_and_repeated_rounds_are_not_the_best(run):
    run.train([0.5])
    run.score(2, {"accuracy": 0.9}, refused=True)
    assert run.best == 1
    run.score(3, {"accuracy": 0.9})  # as version 0.2.0 refuses a model
    run.log.emit(CheckpointWritten(round=3, model_round=1))
    assert run.best == 1
    run.score(4, {"accuracy": 0.9})
    assert (run.best, run.load("best")) == (4, 1), "a crash came before its checkpoint"
    run.train([0.4], first=4)
    assert run.best == 1


def test_the_best_model_outlives_the_others_until_there_is_a_better_one(run):
    run.train([0.1, 0.9, 0.2, 0.3, 0.4, 0.5, 0.6])
    assert list(load_versions(run.store)) == [7, 6, 5, 2]
    assert [run.load(choice) for choice in (None, "best", 6)] == [7, 2, 6]
    with pytest.raises(CheckpointError, match="round 3 is not stored; stored rounds: 7, 6, 5, 2"):
        run.load(3)
    run.train([0.95], first=8)
    assert list(load_versions(run.store)) == [8, 7, 6]


def test_the_best_model_stays_after_the_user_went_back_to_another(run):
    run.train([0.1, 0.2, 0.9])
    roll_back(run.store, 1)
    run.train([0.3] * 5, first=4)
    assert run.load("best") == 3
    roll_back(run.store, 3)
    assert run.load(None) == 3


@pytest.mark.parametrize(
    ("more", "place"),
    [({}, "90.0 % on the test examples"), ({"workers/accuracy": 0.5}, "50.0 % on the held-out examples")],
)
def test_the_best_score_names_the_examples_on_which_it_was_measured(tmp_path, more, place):
    run = StoredRun(tmp_path / "r", data="own")
    run.log.emit(RunPlan(choice_data="workers").to_event())
    run.log.emit(ModelEvaluated(round=0, metrics={"accuracy": 0.1}))
    run.score(1, {"accuracy": 0.9, **more})
    assert place in report_data(run.log.snapshot())["best"]["text"]
    run.log.close()


def test_the_best_model_has_spent_the_privacy_of_all_rounds(run):
    run.train([0.9, 0.2, 0.3, 0.4, 0.5])
    initial = load_initial(run.folder.parent, "r@best")
    assert (initial.weights["w"][0], initial.privacy_spent) == (1, {"camera": 5 / 2.0**2})
    assert report_data(run.log.snapshot())["best"]["text"] == (
        f"Best model: round 1, accuracy 90.0 % on the held-out examples, {SELECTED} "
        "(epsilon does not cover this choice)"
    )


def test_the_scores_of_the_best_model_are_marked_once_it_is_in_use(run):
    for number, accuracy in ((1, 0.9), (2, 0.5)):
        run.score(number, {"accuracy": accuracy, "balanced-accuracy": accuracy})
    assert SELECTED not in report_data(run.log.snapshot())["quality"]["source"]
    run.log.emit(ModelChosen(model_round=1))
    assert report_data(run.log.snapshot())["quality"]["source"].endswith(SELECTED)


def test_a_folder_may_have_an_at_in_its_name(run):
    copy = run.folder.rename(run.folder.with_name("copy@2"))
    assert find_model(Path(), str(copy)) == (copy, None)
    assert find_model(copy.parent, "copy@2@best") == (copy, "best")


def test_older_workers_get_only_the_name_of_the_initial_run():
    run = neurofed.run_spec(initial="first@best")
    assert (run.initial, spec.to_task_config(run)["initial"]) == ("first@best", "first")


@pytest.mark.slow
def test_a_resumed_run_keeps_its_best_model_for_all_that_use_one(tmp_path, monkeypatch):
    accuracies, models = iter([0.0, 0.9, 0.1, 0.2, 0.3, 0.4]), []

    def evaluate(_task, model):
        models.append(state_arrays(model))
        return Evaluation({"accuracy": next(accuracies), "loss": 1.0})

    monkeypatch.setattr(VideoClassification, "score", evaluate)
    small = {f"workload.{key}": 4 for key in ("train_clips", "test_clips", "frames")}
    plan = simulation.SimulationOptions(1, [spec.DEFAULT_CHIP])
    run = simulation.begin(tmp_path / "r", neurofed.run_spec(preset="tiny", workers=1, rounds=5, settings=small), plan)
    run.log.subscribe(lambda event: run.stop() if event.checkpoint_written.round == 2 else None)
    simulation.train(run, plan)
    simulation.train(*simulation.resume(tmp_path / "r"))

    assert fold_log(tmp_path / "r/events.jsonl").rounds[-1].round == 5
    stored = neurofed.open_run(tmp_path / "r")
    assert (stored.report["best"]["round"], stored.report["best"]["value"]) == (1, 0.9)
    np.testing.assert_equal(state_arrays(stored.model("best")), models[1])
    np.testing.assert_equal(state_arrays(stored.model()), models[5])
    file = tmp_path / "best.safetensors"
    done = CliRunner().invoke(cli, ["export", "r@best", "--out", str(tmp_path), "--model", str(file)])
    assert done.exit_code == 0, done.output
    exported = trained_model.read(file)
    assert (exported.round_number, exported.scores["accuracy"], exported.selected) == (1, 0.9, True)
    np.testing.assert_equal(dict(exported.weights), models[1])


@pytest.mark.parametrize(("names", "best"), [(["accuracy", "workers/accuracy"], 3), (["accuracy"], 1)])
def test_scores_of_workers_are_not_ranked_across_a_change_of_their_examples(tmp_path, names, best):
    run = StoredRun(tmp_path / "r", workload="image-classification", preset="tiny", data="camera")
    fleet = SimpleNamespace(workers=list, roster=list)
    run.log.emit(RunUpgraded(from_version="0.9.0", to_version="0.10.0", first_round=2))
    for number, accuracy in enumerate([0.9, 0.5, 0.7, 0.6], 1):
        if number > 1:  # each tracker is that of a resumed run
            result = ResultReceived(round=number, worker="a", metrics={metrics.CHANGED_ROUND: 2})
            RunDataTracker(run.log, fleet).annotate_event(result)
        run.score(number, dict.fromkeys(names, accuracy))
    assert run.best == read_best_round(run.folder, 4) == best
    (note,) = (note for note in report_data(run.log.snapshot())["notes"] if "not comparable" in note)
    assert note.startswith("from round 2 on")
    assert (run.folder / "events.jsonl").read_text().count("examples_changed") == 1
    run.log.close()
