"""A run that trains with an edited package leaves each earlier model with the code that trained it."""

import contextlib
import sys
from dataclasses import replace
from types import SimpleNamespace

import numpy as np
import pytest
from support.plugin_package import install_owls
from support.standing import create_grid, reopen

from neurofed.api import trained_model
from neurofed.events.log import EventLog, read_evaluation
from neurofed.options import spec
from neurofed.transport.record_names import CODE_DIGEST, CONFIG
from neurofed.v1.control_pb2 import RunSpec
from server.flower_runtime.app import new_run, run_app
from server.flower_runtime.grid import ObservedGrid
from server.models.hand_out import create_hand_outs
from server.models.versions import choose_version
from server.rounds.checkpoint import LINEAGE_KEY
from server.stored_run import StoredRun
from worker.serving.model import ServedModel
from workloads import saved_import
from workloads.trained_code import get_training_digest

pytestmark = pytest.mark.slow
PACKAGE = """import numpy as np
import torch
import neurofed

def create_model():
    return torch.nn.Linear(4, 2)

def load(folder):
    x = np.load(folder / "x.npy")
    return x, (x[:, 0] > 0).astype(int)

def read(path):
    return {gain} * np.loadtxt(path, dtype="float32")

def step(model, inputs, targets, optimizer):
    optimizer.zero_grad()
    loss = torch.nn.functional.cross_entropy(model(inputs), {targets})
    loss.backward()
    optimizer.step()
    return loss

WORKLOAD = neurofed.define_workload(
    create_model, load=load, read=read, step=step, input_shape=(4,), classes=2, name="owls", lr=0.2
)
"""
RIGHT, WRONG = "1", "0"
FIRST = PACKAGE.format(gain=1, targets="targets")
HARMLESS = PACKAGE.format(gain=-1, targets="targets")
HARMFUL = PACKAGE.format(gain=-2, targets="1 - targets")
"""Both edits give a file the other class. The second also learns wrong labels, so that a run refuses its models."""


class Site:
    """An aggregator and two workers in this process, which restart whenever the package changes."""

    def __init__(self, folder, package):
        self.folder, self._package, self.file = folder, package, folder / "recording.txt"
        np.savetxt(self.file, [1.0, 0, 0, 0])
        for node in (2, 3):
            (folder / f"data-{node}").mkdir()
            x = np.random.default_rng(node).normal(size=(200, 4)).astype(np.float32)
            np.save(folder / f"data-{node}/x.npy", x)

    def install(self, source):
        """Returns the digest of the code."""
        forget_package()
        (self._package / "__init__.py").write_text(source)
        return get_training_digest("owls")

    def submit(self, name, **options):
        run = spec.default_spec()
        run.MergeFrom(RunSpec(workload="owls", preset="small", workers=2, data="c", rounds=9, **options))
        run.trace = False
        return new_run(self.folder / name, run)

    def train(self, run, rounds):
        """Resume a run up to a round. `answers` then has the workers' answer after each task, by its model's round."""
        run, served, self.answers = reopen(run), ServedModel(), {}

        def serve(model):
            served.update(model)
            if in_use := served.in_use:
                self.answers.setdefault(in_use.round_number, set()).add(served.guess(self.file)[0].label)

        grid = create_grid(serve, workers=2)
        for node in grid.apps:
            grid.configs[node] = {"data-c": f"{self.folder}/data-{node}", "state-dir": f"{self.folder}/state-{node}"}
        options = run.snapshot.spec
        options.rounds = rounds
        with contextlib.closing(run.log):
            run_app(run.services, ObservedGrid(grid, run.log.emit), options, 1)
        return run

    def use(self, run, choice=None):
        """The round, the code and the answer of a stored model, which its file and its deployment share."""
        stored = StoredRun(run.folder)
        trained_model.write(stored.load_model(choice), path := self.folder / "m.safetensors")
        model = trained_model.read(path)
        ((_, task, _),) = create_hand_outs(run.snapshot, stored.load_checkpoint(choice), [SimpleNamespace(name="a")], 0)
        assert task.content.configs[CONFIG].values[CODE_DIGEST].text == model.code_digest
        return model.round_number, model.code_digest, model.predictor().predict(self.file).label


def forget_package():
    for name in [name for name in sys.modules if name.startswith(("owl", "_saved_"))]:
        del sys.modules[name]
    sys.meta_path[:] = [finder for finder in sys.meta_path if not isinstance(finder, saved_import.SavedImporter)]
    saved_import._IMPORTERS.clear()


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "dont_write_bytecode", True)  # Python would miss an edit within the same second
    yield Site(tmp_path, install_owls(tmp_path / "site", monkeypatch))
    forget_package()


def test_a_continual_run_keeps_the_code_of_each_model_that_it_refuses_pins_or_goes_back_to(site):
    first = site.install(FIRST)
    run = site.train(site.submit("r", every_s=1), 1)
    harmful = site.install(HARMFUL)
    run = site.train(run, 3)
    assert site.answers == {1: {RIGHT}}
    assert [site.use(run), site.use(run, 3)] == [(1, first, RIGHT), (3, harmful, RIGHT)]

    harmless = site.install(HARMLESS)
    run.checkpoints.pin(StoredRun(run.folder).load_checkpoint())
    run = site.train(run, 4)
    assert site.answers == {1: {RIGHT}}, "only a hand-out deploys the model of a cycle"
    assert [site.use(run), site.use(run, 1)] == [(4, harmless, WRONG), (1, first, RIGHT)]
    assert run.snapshot.replacement.obstacle == "another version of the package has trained that model"

    with contextlib.closing(EventLog(run.folder / "events.jsonl")) as log:
        choose_version(run.checkpoints, log, 1)
    site.install(HARMFUL)
    run = site.train(run, 5)
    assert (site.answers, site.use(run)) == ({1: {RIGHT}}, (1, first, RIGHT))


@pytest.mark.parametrize("has_digest", [True, False], ids=["today", "checkpoint of 0.9"])
def test_a_resumed_run_serves_its_last_model_with_the_earlier_code(site, has_digest):
    first = site.install(FIRST)
    run = site.train(site.submit("r"), 1)
    if not has_digest:
        saved = run.checkpoints.newest()
        lineage = {name: value for name, value in saved.state[LINEAGE_KEY].items() if name != "code_digest"}
        run.checkpoints.save(replace(saved, state={**saved.state, LINEAGE_KEY: lineage}))
    edited = site.install(HARMLESS)
    run = site.train(run, 2)
    assert site.answers == {1: {RIGHT}, 2: {WRONG}}
    assert [site.use(run, 1), site.use(run)] == [(1, first, RIGHT), (2, edited, WRONG)]


@pytest.mark.parametrize("initial", ["r", "r.safetensors"])
def test_a_run_that_keeps_its_initial_model_keeps_its_code_and_claims_no_score(site, initial):
    first = site.install(FIRST)
    earlier = site.train(site.submit("r"), 1)
    trained_model.write(StoredRun(earlier.folder).load_model(), site.folder / "r.safetensors")
    site.install(HARMFUL)
    run = site.train(site.submit("later", initial=initial), 1)
    assert (site.answers, site.use(run)) == ({0: {RIGHT}}, (0, first, RIGHT))
    assert not read_evaluation(run.folder / "events.jsonl", 0).metrics
