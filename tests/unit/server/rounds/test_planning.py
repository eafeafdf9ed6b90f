"""A run follows its plan, with the real apps and a plug-in whose training can be made to harm."""

import shutil
from collections import Counter
from functools import partial

import numpy as np
import pytest
from support.apps import AppGrid
from support.backbones import write_tiny_resnet
from support.common import need
from support.folders import write_folder, write_image
from support.linear_plugin import WORKLOAD, ColourTask

from neurofed import flower, metrics
from neurofed.events.log import EventLog
from neurofed.options import spec
from neurofed.options.plan import read_plan
from neurofed.report.data import report_data
from neurofed.transport.record_names import SUMS_QUERY
from neurofed.v1.control_pb2 import RunSpec, RunState
from server.flower_runtime.app import new_run, run_app
from server.flower_runtime.grid import ObservedGrid
from server.models.versions import choose_version, load_version
from server.runs.run import Run
from worker import client_app
from workloads import registry
from workloads.own_data import is_held_out

pytestmark = pytest.mark.slow
SHIPPED = {"has_trained_start": "true"}
HARMFUL = {"learns_wrong": "true"}
HELPFUL = {**SHIPPED, "starts_wrong": "true"}


class Fleet:
    """Three workers, and an aggregator with test data."""

    def __init__(self, folder):
        self.folder, self.changes = folder, {}
        for node in (2, 3, 4):
            self.write(str(node), 24, 8)
        self.write("test", 0, 20)

    def write(self, name, train, held_out):
        write_folder(self.folder / name, partial(write_image, side=16), train, held_out, seed=ord(name[0]))

    def swap_labels(self, name):
        for old, new in (("left", "other"), ("right", "left"), ("other", "right")):
            (self.folder / name / "test" / old).rename(self.folder / name / "test" / new)

    def write_undivided(self, examples, session=""):
        """No name of these files or sessions is held out."""
        rng = np.random.default_rng(0)
        names = [name for name in map(str, range(99)) if not is_held_out(name)]
        for node in (2, 3, 4):
            shutil.rmtree(self.folder / str(node))
            for label in ("left", "right"):
                (folder := self.folder / str(node) / label / session).mkdir(parents=True)
                for name in names[:examples]:
                    write_image(folder / name, label, rng, side=16)

    @property
    def tests(self):
        return {"c": self.folder / "test"} if (self.folder / "test").exists() else {}

    def train(self, settings, name="run", workload="colours", **options):
        run = spec.default_spec()
        run.MergeFrom(RunSpec(workload=workload, workers=3, data="c", settings=settings, **options))
        run.settings["classes"] = "left,right"
        self.run = new_run(self.folder / "runs" / name, run, self.tests)
        report = self.finish()
        assert self.run.snapshot.state == RunState.RUN_STATE_COMPLETED, report["reason"]
        return report

    def resume(self):
        self.run.log.close()
        self.run = Run(self.run.folder, self.tests)
        self.run.resume(training=False)
        return self.finish()

    def finish(self):
        run, grid = self.run, AppGrid(dict.fromkeys((2, 3, 4), client_app.build_app()), changes=self.changes)
        for node in grid.apps:
            grid.configs[node] = {"data-c": f"{self.folder}/{node}", "state-dir": f"{run.folder}-state-{node}"}
        run.train_with(lambda: run_app(run.services, ObservedGrid(grid, run.log.emit), run.snapshot.spec, 1))
        return report_data(run.snapshot)

    def interrupt_round_two(self, settings, **options):
        def interrupt(records):
            if len(self.run.snapshot.rounds) == 2:
                self.changes.clear()
                raise KeyboardInterrupt
            return records

        self.changes["train", 3] = interrupt
        with pytest.raises(KeyboardInterrupt):
            self.train(settings, **options)

    def load(self, choice=None):
        return dict(load_version(self.run.folder, choice).model)


@pytest.fixture
def fleet(tmp_path):
    with registry.provide(WORKLOAD):
        yield Fleet(tmp_path)


@pytest.mark.parametrize(("settings", "start"), [({}, "sums"), (SHIPPED, "shipped")])
def test_a_run_keeps_its_trained_start_if_training_harms(fleet, settings, start):
    report = fleet.train(settings | HARMFUL)
    assert read_plan(fleet.run.snapshot).start == start
    assert fleet.run.snapshot.sums.contributors == (3 if start == "sums" else 0)
    assert (report["final"]["round"], report["final"]["accuracy"], report["best"]["round"]) == (0, 1, 0)
    assert "on 24 held-out examples" in report["gain"]["text"]
    assert (report["gain"]["verdict"], report["quality"]["selected"]) == ("not-better", False)


def test_workers_pair_their_answers(fleet):
    paired = []

    def record(records):
        paired.extend(value for key, value in records["metrics"].items() if key.startswith("paired/"))
        return records

    fleet.changes["evaluate", 2] = record
    assert fleet.train(HELPFUL)["gain"]["verdict"] == "better"
    assert paired[0] == [8, 8, 8, 8]


@pytest.mark.parametrize("has_test_data", [False, True])
def test_the_clips_of_a_workers_only_person_choose_but_are_no_accuracy(fleet, has_test_data):
    fleet.write_undivided(15, "anna")
    if not has_test_data:
        shutil.rmtree(fleet.folder / "test")
    report = fleet.train(HARMFUL)
    assert report["gain"]["kept_round"] == 0
    assert "on 9 held-out examples of people or sessions that also train" in report["gain"]["text"]
    assert report["final"]["accuracy"] == (1 if has_test_data else None)
    assert not any(name.startswith("workers/") for name in fleet.run.snapshot.initial_metrics)
    assert not any("no worker has scored" in note for note in report["notes"])


def test_a_run_that_compares_no_models_holds_out_nothing_for_that(fleet):
    fleet.write_undivided(15, "anna")
    report = fleet.train({}, strategy="median", rounds=1)
    assert read_plan(fleet.run.snapshot).choice == "last"
    assert [worker["examples"] for worker in report["rounds"][0]["workers"]] == [30] * 3


@pytest.mark.parametrize(("has_test_data", "kept"), [(True, 0), (False, 2)])
def test_without_examples_to_spare_the_test_data_choose_and_else_the_trained_model_stays(fleet, has_test_data, kept):
    fleet.write_undivided(2)
    if not has_test_data:
        shutil.rmtree(fleet.folder / "test")
    report = fleet.train(SHIPPED | HARMFUL)
    assert fleet.run.snapshot.model_round == kept
    assert ("on 20 test examples" if has_test_data else "no example was scored") in report["gain"]["text"]


def test_a_plug_in_gets_privacy_for_examples(fleet):
    need("dp_accounting", "privacy")
    report = fleet.train({}, privacy="dp-examples", privacy_settings={"epsilon": "8"}, rounds=3)
    assert (report["initial"]["accuracy"], report["final"]["accuracy"]) == (0, 1)
    assert 7.9 < fleet.run.snapshot.rounds[-1].train_metrics[metrics.EPSILON] <= 8
    assert report["final"]["energy_j"] > 0


@pytest.mark.parametrize("has_validation_data", [False, True])
@pytest.mark.parametrize("settings", [{}, SHIPPED])
def test_max_drop_guards_round_0(fleet, settings, has_validation_data):
    if has_validation_data:
        fleet.write("val", 0, 20)
        fleet.swap_labels("test")
    report = fleet.train(settings | HARMFUL, max_drop=0.02)
    assert fleet.run.snapshot.models_refused == 2
    assert report["quality"]["selected"] != has_validation_data


@pytest.mark.parametrize(
    ("settings", "options"),
    [
        (HELPFUL, {}),
        (HARMFUL, {}),
        ({}, {"workload": "image-classification", "preset": "fine-tuned", "rounds": 2}),
        ({}, {"workload": "image-classification", "preset": "pretrained"}),
    ],
)
def test_other_test_labels_change_no_bit_of_the_model(fleet, settings, options):
    if options:
        settings = {"backbone": str(write_tiny_resnet(fleet.folder / "tiny.safetensors")), "size": "16", "stages": "2"}
    first = fleet.train(settings, "first", **options)
    models = fleet.load(), fleet.load("best")
    fleet.swap_labels("test")
    second = fleet.train(settings, "second", **options)
    np.testing.assert_equal((fleet.load(), fleet.load("best")), models)
    assert first["final"]["accuracy"] > 0.8 > second["final"]["accuracy"]
    assert not any("not calibrated" in note for note in first["notes"])


@pytest.mark.parametrize("is_inside", [False, True])
def test_validation_data_choose_before_the_workers(fleet, is_inside):
    fleet.write("val", 0, 30)
    fleet.swap_labels("val")
    if is_inside:
        (fleet.folder / "val/test").rename(fleet.folder / "test/val")
    report = fleet.train(HELPFUL)
    assert (report["final"]["round"], report["gain"]["after"]) == (0, 1)
    assert "100.0 % → 0.0 % (-100.0 points) on 30 validation examples" in report["gain"]["text"]


def test_a_resumed_run_keeps_its_plan_when_validation_data_appear(fleet):
    fleet.interrupt_round_two(HELPFUL)
    fleet.write("val", 0, 30)
    assert fleet.resume()["gain"]["chosen_on"] == "workers"


def test_a_resumed_run_needs_the_validation_data_of_its_plan(fleet):
    fleet.write("val", 0, 30)
    fleet.interrupt_round_two(HELPFUL)
    shutil.rmtree(fleet.folder / "val")
    assert "restore the folder `val`" in fleet.resume()["reason"]


def test_one_worker_with_false_scores_gets_no_worse_model_accepted(fleet):
    def lie(records):
        if scores := records["metrics"]:  # the check of the labels has none
            scores.update({"accuracy": 1 - scores["accuracy"], "num-examples": 10**6})
            del scores["sums"]
        return records

    fleet.changes["evaluate", 3] = lie
    assert fleet.train(HARMFUL)["final"]["round"] == 0


@pytest.mark.parametrize(("settings", "keeps_trained"), [(HELPFUL, True), (SHIPPED | HARMFUL, False)])
def test_a_burst_keeps_its_start_unless_training_is_better_also_after_a_restart(fleet, settings, keeps_trained):
    fleet.interrupt_round_two(settings, every_s=1, burst=2)
    assert fleet.resume()["final"]["accuracy"] == 1
    assert fleet.run.snapshot.replacement.replaces == keeps_trained


def test_best_names_no_round_that_has_led_to_a_refused_one(fleet):
    fleet.train({}, "first")
    for node in "234":
        fleet.swap_labels(node)
    report = fleet.train(HARMFUL, initial="first", rounds=6)
    assert report["rounds"][4]["accuracy"] == 0
    assert (report["best"]["round"], load_version(fleet.run.folder, "best").model_round) == (0, 0)


def test_a_cycle_scores_each_model_once_on_each_set_and_that_is_no_training_cost(fleet, monkeypatch):
    scored, score = Counter(), ColourTask.score

    def count(task, model):
        examples = model.state_dict()["layers.readout.weight"].numpy().tobytes(), len(task.data.test)
        scored[len(fleet.run.snapshot.rounds), examples] += 1
        return score(task, model)

    monkeypatch.setattr(ColourTask, "score", count)
    fleet.train({}, every_s=1, rounds=2, strategy="median", max_drop=0.1)
    of_second_cycle = sorted((size, times) for (number, (_, size)), times in scored.items() if number == 2)
    held_out, old_labels = [(8, 3)] * 2, [(32, 3)] * 2
    assert of_second_cycle == [*held_out, (20, 1), *old_labels], "the aggregator still has the earlier model's score"
    first, second = (sum(worker.bytes_down for worker in view.workers) for view in fleet.run.snapshot.rounds)
    assert second < first
    assert fleet.run.snapshot.comparison_bytes > second


def read_warnings(report):
    return {one["kind"]: one["text"] for one in report["warnings"]}


@pytest.mark.parametrize(
    ("data", "options", "examples"),
    [
        ("test", {}, "24 held-out"),
        ("val", {}, "30 validation"),
        ("", {}, "24 held-out"),
        ("", {"privacy": "secure-aggregation"}, "the held-out"),
    ],
)
def test_a_run_keeps_its_initial_model_if_training_ruins_it(fleet, data, options, examples):
    if data == "val":
        fleet.write("val", 0, 30)
    elif not data:
        shutil.rmtree(fleet.folder / "test")
    fleet.train({}, "first")
    initial = fleet.load()
    report = fleet.train(HARMFUL, initial="first", rounds=4, **options)
    np.testing.assert_equal(fleet.load(), initial)
    assert (report["final"]["round"], report["final"]["accuracy"]) == (0, 1)
    warnings = read_warnings(report)
    assert f"100.0 % → 0.0 % (-100.0 points) on {examples} examples" in warnings["refused-model"]
    assert "`neurofed models run --use 4`" in warnings["refused-model"]
    assert "worse-than-start" not in warnings
    assert load_version(fleet.run.folder, "best").model_round == 0

    with EventLog(fleet.run.folder / "events.jsonl") as log:
        choose_version(fleet.run.checkpoints, log, 4)
        report = report_data(log.snapshot())
    assert (load_version(fleet.run.folder).model_round, report["final"]["accuracy"]) == (4, 0)
    assert "refused-model" not in read_warnings(report)


def test_under_differential_privacy_only_the_aggregators_data_guard_the_initial_model(fleet):
    need("dp_accounting", "privacy")
    options = {"privacy": "dp", "privacy_settings": {"noise": "0.01"}}
    fleet.train(SHIPPED, "first", **options)
    assert fleet.train(HARMFUL, "guarded", initial="first", rounds=4, **options)["final"]["round"] == 0
    shutil.rmtree(fleet.folder / "test")
    report = fleet.train(HARMFUL, initial="first", rounds=4, **options)
    assert report["final"]["round"] == 4
    assert any("without a comparison: epsilon would not cover" in note for note in report["notes"])
    assert '"purpose": "candidate"' not in (fleet.run.folder / "events.jsonl").read_text()


@pytest.mark.parametrize("has_test_data", [True, False])
def test_a_cycle_follows_the_workers_labels_unless_the_aggregators_data_contradict_them(fleet, has_test_data):
    fleet.train({}, "first")
    for node in "234":
        fleet.swap_labels(node)
    if not has_test_data:
        shutil.rmtree(fleet.folder / "test")
    fleet.interrupt_round_two(HARMFUL, initial="first", every_s=1, burst=4, rounds=4)
    fleet.resume()
    checked = fleet.run.snapshot.replacement
    assert (checked.before, checked.after) == ((1, 0) if has_test_data else (0, 1))
    assert load_version(fleet.run.folder, "best").model_round == fleet.run.snapshot.model_round
    assert fleet.run.snapshot.model_round == load_version(fleet.run.folder).model_round == (0 if has_test_data else 4)


def test_under_differential_privacy_the_workers_examples_choose_nothing(fleet):
    need("dp_accounting", "privacy")
    report = fleet.train(HELPFUL, "first", privacy="dp", privacy_settings={"noise": "0.1"})
    assert (report["gain"]["chosen_on"], report["quality"]["selected"]) == ("test", True)
    shutil.rmtree(fleet.folder / "test")
    report = fleet.train(SHIPPED | HARMFUL, privacy="dp", privacy_settings={"noise": "0.1"})
    assert report["final"]["round"] == 2
    assert any("epsilon would not cover" in note for note in report["notes"])


def test_the_model_of_the_sums_stays_if_its_validation_fails(fleet):
    steps = iter(range(3))

    def spoil(records):
        if next(steps) == 2:
            ((name, record),) = flower.array_records(records).items()
            records[name] = flower.to_record({name: ~flower.to_numpy(record)[name]})
        return records

    fleet.changes[SUMS_QUERY, 3] = spoil
    settings = {"backbone": str(write_tiny_resnet(fleet.folder / "tiny.safetensors")), "size": "16", "stages": "2"}
    report = fleet.train(settings, workload="image-classification", preset="pretrained")
    assert (report["final"]["round"], report["final"]["accuracy"]) == (0, 1)
    assert any("confidence is not calibrated" in note for note in report["notes"])
