"""The deployed model always exists, and is never worse than an earlier one unless an operator has chosen it.

Seeds draw runs, small losses, tiny held-out sets, training cycles, wrong labels, pins, deletions, crashes and absent
boards. The queue, the rounds and the workers' apps are the real ones. The test scores each deployed model itself, on
the images that may decide, with their right labels.
"""

import contextlib
import random
import runpy
import shutil
from dataclasses import replace
from functools import partial
from itertools import count, product
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
from PIL import Image
from support.apps import AppGrid
from support.folders import write_folder, write_image
from support.linear_plugin import WORKLOAD, read_colour

from neuro_engine.models.pretrained.source import DEFAULT_BACKBONE, find_source
from neurofed.errors import CheckpointError, RunNotFoundError, RunStateError
from neurofed.options import spec
from neurofed.options.standing import ends_burst, is_standing
from neurofed.report.data import report_data
from neurofed.v1.control_pb2 import RunSpec
from server.flower_runtime.app import run_app
from server.flower_runtime.grid import ObservedGrid
from server.rounds.evaluation import Evaluator, WorkerScores
from server.runs.health import StandingRunHealth
from server.runs.queue import RunManager
from server.stored_run import StoredRun
from server.web.attention import find_alerts
from worker import client_app
from workloads import registry
from workloads.own_data import is_held_out

pytestmark = pytest.mark.slow
NODES = (2, 3, 4)
CI_SEEDS, SEEDS, STEPS = 4, 40, 14
SLACK = 0.1 + 1e-9
"""A training cycle may lose so much on the aggregator's data, or on old examples."""
STEP_KINDS = ("run", "initial", "labels", "new labels", "operator", "delete", "restart", *("cycle", "small loss") * 3)
PLAIN = {"strategy": "median"}
"""It prevents the head refit, so the run begins with weights that get every image wrong."""
CONTINUAL = {"every_s": 1, "burst": 2, "rounds": 99}
HARMFUL = {"settings": {"learns_wrong": "true"}}
SWAPPED = (("left", "right"), ("right", "left"))


class Site:
    """An aggregator and three boards. Only its caller trains, so nothing depends on time."""

    def __init__(self, folder, *, has_test_data, side=8, held_out=8):
        self.folder = folder
        for name, train, scored in (*((str(node), 12, held_out) for node in NODES), ("test", 0, 20)):
            write_folder(folder / name, partial(write_image, side=side), train, scored, seed=ord(name[0]))
        self.tests = {"c": folder / "test"} if has_test_data else {}
        self._right_labels = sorted(folder.glob("test/test/*/*" if has_test_data else "[0-9]/test/*/*"))
        self.apps = {node: client_app.build_app() for node in NODES}
        self.names = (f"run-{number}" for number in count())
        self.watch = lambda: None
        self._open()

    def _open(self):
        fleet = SimpleNamespace(workers=list, roster=list, announce_ended=lambda _: None)
        self.manager = RunManager(self.folder / "runs", fleet, self.tests)
        self.manager.recover()

    def restart(self):
        self.manager.close(stop=False)
        self._open()

    def submit(self, **options):
        run = spec.default_spec()
        run.MergeFrom(
            RunSpec(**{"workload": "colours", "workers": 3, "min_workers": 1, "data": "c", "local_steps": 1, **options})
        )
        if run.workload != "super-resolution":
            run.settings.setdefault("classes", "left,right")
        run.trace = False
        return self.manager.submit(run, next(self.names)).run_id

    def train(self, name, absent=(), crash_at=-1):
        """Train to the end of the run or of a cycle. After a crash before some event, the aggregator restarts."""
        self.manager.resume(name)
        run = self.manager.get(name)
        options, services, events = run.snapshot.spec, run.services, count()
        grid = AppGrid({node: app for node, app in self.apps.items() if node not in absent})
        for node in grid.apps:
            grid.configs[node] = {"data-c": f"{self.folder}/{node}", "state-dir": f"{self.folder}/state-{node}"}
            grid.configs[node]["run-id"] = name

        def emit(payload):
            if crash_at in (next(events), payload.DESCRIPTOR.name):
                raise KeyboardInterrupt
            services.emit(payload)
            self.watch()

        def pause_after_cycle():
            if ends_burst(options, run.snapshot.rounds[-1].round):
                run.pause(training=True)
            services.between_rounds()

        watched = replace(services, emit=emit, between_rounds=pause_after_cycle)
        try:
            run.train_with(lambda: run_app(watched, ObservedGrid(grid, run.log.emit), options, 1))
        except KeyboardInterrupt:
            self.restart()
            self.watch()
            return self.train(name, absent)
        assert not run.snapshot.exit_code, run.snapshot.reason
        return report_data(run.snapshot)

    def swap_training_labels(self):
        for node in NODES:
            for old, new in (("left", "other"), ("right", "left"), ("other", "right")):
                (self.folder / f"{node}/train/{old}").rename(self.folder / f"{node}/train/{new}")

    def add_swapped_labels(self, rng):
        """So many that they outvote the right ones, also among the held-out examples."""
        draws = np.random.default_rng(rng.randrange(1 << 32))
        for node, (split, size), (label, look) in product(NODES, (("train", 30), ("test", 10)), SWAPPED):
            for _ in range(size):
                write_image(self.folder / f"{node}/{split}/{label}/x{draws.integers(1 << 40)}", look, draws, side=8)

    @property
    def deployed(self):
        return next((f"{model.run_id}@{model.round}" for model in self.manager.list_models_in_use()), None)

    def score_deployed(self):
        name, _, number = self.deployed.partition("@")
        model = StoredRun(self.folder / "runs" / name).load_checkpoint(int(number)).model
        files = self._right_labels
        colours = np.stack([read_colour(file) for file in files])
        answers = (colours @ model["layers.readout.weight"].T + model["layers.readout.bias"]).argmax(1)
        return np.mean(answers == [file.parent.name == "right" for file in files])


@pytest.fixture
def open_site(tmp_path):
    sites = []

    def open_one(**options):
        sites.append(Site(tmp_path, **options))
        return sites[-1]

    with registry.provide(WORKLOAD):
        yield open_one
        for site in sites:
            site.manager.close(stop=False)


def find_warning(report):
    return next((one["text"] for one in report["warnings"] if one["kind"] == "not-deployed"), "")


def operate(site, rng):
    entry = rng.choice(site.manager.entries())
    with contextlib.suppress(CheckpointError, RunNotFoundError):
        rng.choice(
            [
                lambda: site.manager.choose_model(entry.run_id),
                lambda: site.manager.choose_model(entry.run_id, rng.randint(max(entry.round - 2, 0), entry.round)),
                lambda: site.manager.unpin_model("c"),
                lambda: site.manager.unpin_model("c"),
            ]
        )()


@pytest.mark.parametrize("seed", [pytest.param(n, marks=[pytest.mark.drill] * (n >= CI_SEEDS)) for n in range(SEEDS)])
def test_only_an_operator_makes_the_deployed_model_worse(seed, open_site):
    rng = random.Random(seed)
    is_tiny = seed % 4 == 3
    site = open_site(has_test_data=seed % 2 == 0, held_out=2 if is_tiny else 8)
    continual = [site.submit(**CONTINUAL, **rng.choice([{}, PLAIN]))]
    site.train(continual[0])
    scores = {site.deployed: site.score_deployed()}
    history = [site.deployed]
    shifts = count(1.05, 0.04)

    def watch(*, is_chosen=False):
        if site.deployed == history[-1]:
            return
        if is_chosen:
            history.clear()
        history.append(site.deployed)
        scores[site.deployed] = site.score_deployed()
        assert scores[site.deployed] >= max(map(scores.get, history)) - SLACK, [(one, scores[one]) for one in history]
        assert not is_tiny or len({model.partition("@")[0] for model in history}) == 1, "six examples have decided"

    site.watch = watch
    for _ in range(STEPS):
        faults = {
            "absent": rng.choice([(), (), (rng.choice(NODES),)]),
            "crash_at": rng.choice([-1, -1, rng.randrange(16), "ReplacementChecked", "CheckpointWritten"]),
        }
        followed = site.deployed.partition("@")[0]
        match rng.choice(STEP_KINDS):
            case "run":
                name = site.submit(**rng.choice([{}, PLAIN, PLAIN | HARMFUL, PLAIN | CONTINUAL]))
                continual += [name] * is_standing(site.manager.get(name).snapshot.spec)
                site.train(name, **faults)
            case "initial":
                site.train(site.submit(initial=site.deployed, rounds=4, **rng.choice([{}, HARMFUL])), **faults)
            case "cycle":
                site.train(rng.choice(continual), **faults)
            case "labels":
                site.swap_training_labels()
            case "new labels":
                site.add_swapped_labels(rng)
            case "small loss":
                settings = {"has_trained_start": "true", "lr": "1e-9", "shift": str(next(shifts))}
                site.train(site.submit(settings=settings, rounds=1), **faults)
            case "operator":
                operate(site, rng)
                watch(is_chosen=True)
            case "delete":
                with contextlib.suppress(RunStateError):
                    site.manager.delete(rng.choice(site.manager.entries()).run_id)
            case "restart":
                site.restart()
        watch()
        assert site.score_deployed() == scores[site.deployed]
        if not site.deployed.startswith(f"{followed}@"):  # the labels with which a run is deployed count as right
            for file in list(site.folder.glob("[0-9]/*/*/x*")):
                file.unlink()


@pytest.mark.parametrize(
    ("has_test_data", "options", "examples"),
    [(True, {}, "20 test"), (False, {}, "24 held-out"), (False, {"privacy": "secure-aggregation"}, "the held-out")],
)
def test_a_later_run_is_deployed_if_enough_examples_show_that_it_is_as_good(
    open_site, has_test_data, options, examples
):
    site = open_site(has_test_data=has_test_data)
    site.train(site.submit())
    site.swap_training_labels()
    options = {**options, "min_workers": 3}
    warning = find_warning(site.train(site.submit(**options), crash_at="ReplacementChecked"))
    assert f"100.0 % → 0.0 % (-100.0 points) on {examples} examples" in warning
    assert "`neurofed use run-1`" in warning
    assert site.deployed == "run-0@2"
    site.swap_training_labels()
    warning = find_warning(site.train(site.submit(**options), crash_at="ReplacementChecked"))
    assert ("secure aggregation hides their number" in warning) == ("privacy" in options)
    assert site.deployed == ("run-0@2" if warning else "run-2@2")


def test_wrong_labels_that_a_cycle_has_not_learned_yet_do_not_become_old_ones(open_site):
    site = open_site(has_test_data=False)
    name = site.submit(**CONTINUAL, settings={"has_trained_start": "true", "lr": "0.02"})
    site.train(name)
    site.add_swapped_labels(random.Random(0))
    for _ in range(6):
        site.train(name)
        site.restart()
        assert site.score_deployed() >= 1 - SLACK
    assert 2 < site.manager.get(name).snapshot.model_round < 14, "the first cycles have changed no answer"


def test_on_the_aggregators_data_a_cycle_must_stay_near_the_best_model_so_far(open_site, monkeypatch):
    site = open_site(has_test_data=True)
    name = site.submit(**CONTINUAL)

    def score(_evaluator, model, **_):
        return {0: WorkerScores(100, {"accuracy": 1 - 0.03 * model.round_number})}

    monkeypatch.setattr(Evaluator, "score_for_choice", score)
    for deployed_round in (2, 2):
        report = site.train(name)
        site.restart()
        assert site.deployed == f"{name}@{deployed_round}"
    assert "100.0 % → 88.0 % (-12.0 points) on 100 test examples, against the best" in report["bursts"][-1]["text"]
    assert f"The boards use {name}@2." in report["bursts"][-1]["text"]


@pytest.mark.parametrize("options", [{}, PLAIN, {"privacy": "secure-aggregation", "min_workers": 3}])
def test_new_labels_do_not_outvote_old_ones_and_count_once_they_are_corrected(open_site, options):
    site = open_site(has_test_data=False)
    name = site.submit(**CONTINUAL, **options)
    site.train(name)
    site.add_swapped_labels(random.Random(0))
    for _ in range(4):
        site.train(name)
        assert site.score_deployed() == 1
    assert site.manager.get(name).snapshot.replacement.data == "old"
    alerts = find_alerts([], None, site.folder, [StandingRunHealth(site.manager.get(name).snapshot)])
    assert [one["alert"] for one in alerts if "earlier model was accepted" in one["detail"]] == ["NeuroFedCycleRefused"]
    assert find_warning(site.train(site.submit(**options, rounds=4)))
    for file in list(site.folder.glob("[0-9]/*/*/x*")):
        file.rename(file.parent.with_name(dict(SWAPPED)[file.parent.name]) / file.name)
    site.train(name)
    assert (site.deployed, site.score_deployed()) == (f"{name}@12", 1)


@pytest.mark.parametrize("options", [{}, PLAIN])
def test_new_labels_do_not_outvote_old_ones_of_which_none_is_held_out(open_site, options):
    site, rng = open_site(has_test_data=False), np.random.default_rng(0)
    for node in NODES:
        shutil.rmtree(site.folder / f"{node}/test/right")
    name = site.submit(**CONTINUAL, **options)
    site.train(name)
    for node, number in product(NODES, range(60)):
        write_image(site.folder / f"{node}/train/left/x{number}", "right", rng, side=8)
    site.train(name)
    checked = site.manager.get(name).snapshot.replacement
    assert (site.deployed, checked.data, checked.score) == (f"{name}@2", "old-labels", "confidence")


@pytest.mark.drill
@pytest.mark.parametrize("seed", range(20))
def test_the_manuals_gates_learn_the_night_and_refuse_two_batches_of_swapped_labels(open_site, seed):
    """The head has 960 features, so it memorises the swapped labels beside the right ones."""
    try:
        find_source(DEFAULT_BACKBONE)
    except ValueError as error:
        pytest.skip(f"needs the Hugging Face hub: {error}")
    draw_gate = runpy.run_path(str(Path(__file__).parents[2] / "examples/gate_cameras.py"))["draw_gate"]
    site, rng, classes = open_site(has_test_data=False), np.random.default_rng(seed), ("closed", "open")
    for node in NODES:
        shutil.rmtree(site.folder / str(node))

    def label(*, is_night, swaps=False):
        for node, is_open in product(NODES, [False, True] * 8):
            (folder := site.folder / f"{node}/{classes[is_open != swaps]}").mkdir(parents=True, exist_ok=True)
            Image.fromarray(draw_gate(node - 1, is_open, is_night, rng)).save(folder / f"x{rng.integers(1 << 40)}.jpg")

    label(is_night=False)
    settings = {"classes": ",".join(classes)}
    name = site.submit(
        workload="image-classification", preset="pretrained", settings=settings, local_steps=0, every_s=1, rounds=99
    )
    site.train(name)
    label(is_night=True)
    site.train(name)
    assert site.deployed == f"{name}@2"
    for _ in range(2):
        label(is_night=True, swaps=True)
        site.train(name)
        assert site.deployed == f"{name}@2"


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"settings": {"classes": "left,right,up"}, "workload": "image-classification"}, "other classes (up)"),
        ({"workload": "super-resolution", "preset": "tiny", "local_steps": 1}, "a model of the workload colours"),
        ({"privacy": "dp", "privacy_settings": {"noise": "0.1"}, "min_workers": 3}, "epsilon would not cover"),
    ],
)
def test_a_model_that_cannot_be_compared_is_not_deployed(open_site, options, reason):
    site = open_site(has_test_data=False, side=64)
    site.train(site.submit())
    assert reason in find_warning(site.train(site.submit(rounds=1, **options)))
    assert site.deployed == "run-0@2"


@pytest.mark.parametrize("has_test_data", [True, False])
def test_the_deployed_model_of_another_workload_is_scored_with_its_own_network(open_site, has_test_data):
    site = open_site(has_test_data=has_test_data)
    site.train(site.submit())
    name = site.submit(workload="image-classification", preset="tiny", rounds=1, local_steps=1, late_layers=1)
    report = site.train(name)
    checked = site.manager.get(name).snapshot.deployment
    assert (checked.before, checked.after) == (1, report["final"]["accuracy"])


def test_a_new_run_holds_out_what_the_deployed_model_has_not_trained_on(open_site):
    site = open_site(has_test_data=False)
    rng = np.random.default_rng(0)
    names = [name for name in map(str, range(99)) if not is_held_out(name)]

    def write(first, last):
        for node in NODES:
            for label in ("left", "right"):
                (folder := site.folder / str(node) / label).mkdir(parents=True, exist_ok=True)
                for name in names[first:last]:
                    write_image(folder / name, label, rng, side=8)

    for node in NODES:
        shutil.rmtree(site.folder / str(node))
    write(0, 9)  # too few to hold any out
    site.train(site.submit(**PLAIN))
    write(9, 10)
    later = site.submit(**PLAIN)
    report = site.train(later)
    assert sum(worker["held_out"] for worker in report["rounds"][-1]["workers"]) == 6
    assert site.manager.get(later).snapshot.deployment.examples == 6
