"""Each form of examples, supplied in each way, is refused with its cause or gives the result of the clean form."""

import functools
import json
import pickle
import random
from pathlib import Path
from typing import NamedTuple

import numpy as np
import pytest
import torch
import torch.nn.functional as F
from support.processes import as_installed, run
from torch import nn

import neurofed
from neuro_engine.layers import Readout, SpikingLinear
from neurofed.errors import ConfigError

pytestmark = pytest.mark.slow

NAMES, SHAPE, SEEDS = ["sit", "stairs, up", "run"], (4, 6), range(36)
SETTINGS = {"classes": NAMES, "rounds": 1, "batch_size": 12, "lr": 0.05, "precision": "fp32"}
INPUTS = {
    "float32": lambda x: x,
    "float64": lambda x: x.astype(np.float64),
    "tensor": torch.tensor,
    "list of arrays": list,
    "swapped": lambda x: x.transpose(0, 2, 1),
    "NaN": lambda x: np.concatenate([x[:-1], np.full_like(x[-1:], np.nan)]),
}
TARGETS = {
    "numbers": lambda y: y,
    "list": lambda y: y.tolist(),
    "column": lambda y: y[:, None],
    "floats": lambda y: y.astype(np.float32),
    "one-hot": lambda y: np.eye(3, dtype=np.float32)[y],
    "texts": lambda y: np.array(NAMES)[y],
    "from 1": lambda y: y + 1,
}
CAUSES = {"swapped": "axes of the inputs are swapped", "NaN": "not finite", "from 1": "out of range"}
SUPPLIES = ("federate", "load and input_shape", "load and test")
LOSSES = {
    "column": lambda scores, targets: F.cross_entropy(scores, targets.squeeze(1)),
    "floats": lambda scores, targets: F.cross_entropy(scores, targets.long()),
    "one-hot": F.cross_entropy,
}
"""A user's loss for a form of targets. It is the default loss."""


class Row(NamedTuple):
    is_spikes: bool
    inputs: str = "float32"
    targets: str = "numbers"
    supply: str = "federate"
    as_examples: bool = False
    has_loss: bool = False


def draw_row(seed):
    """The forms take turns, so that each occurs, and the seed decides the rest."""
    rng = random.Random(seed)
    inputs, targets, supply = list(INPUTS)[seed % 6], list(TARGETS)[seed % 7], rng.choice(SUPPLIES)
    has_loss = targets in LOSSES and supply != "load and input_shape" and rng.random() < 0.5
    return Row(rng.random() < 0.5, inputs, targets, supply, rng.random() < 0.5, has_loss)


def create_model():
    hidden = SpikingLinear(6, 16)
    hidden.gain.data.fill_(1.5)  # else it would be calibrated, on other inputs in each way
    return nn.Sequential(hidden, Readout(16, 3))


def draw_clean(seed, is_spikes):
    labels = np.arange(24) % 3
    values = (
        np.random.default_rng(seed).random((24, *SHAPE), np.float32) + np.eye(6, dtype=np.float32)[labels, None] / 2
    )
    return (values > 0.7).astype(np.float32) if is_spikes else values, labels


def supply(row, seed, *, is_faulty=True):
    """A data set in the row's form. Only one site has its mistake."""
    inputs, labels = draw_clean(seed, row.is_spikes)
    inputs = INPUTS[row.inputs](inputs) if is_faulty or row.inputs not in CAUSES else inputs
    labels = TARGETS[row.targets](labels) if is_faulty or row.targets not in CAUSES else labels
    return list(zip(inputs, labels, strict=True)) if row.as_examples else (inputs, labels)


def write_sites(row, folder):
    for site in range(2):
        (folder / f"worker-{site}").mkdir(parents=True)
        pair = supply(row, site, is_faulty=site == 1), supply(row, 2, is_faulty=False)
        (folder / f"worker-{site}/site.pickle").write_bytes(pickle.dumps(pair))
    return folder


def load(folder):
    return pickle.loads((folder / "site.pickle").read_bytes())


def train(row, folder):
    test, options = supply(row, 2, is_faulty=False), {"out": folder / "runs", "progress": False}
    settings = SETTINGS | ({"loss": LOSSES[row.targets]} if row.has_loss else {})
    if row.supply == "federate":
        clients = [supply(row, site, is_faulty=site == 1) for site in range(2)]
        return neurofed.federate(create_model, clients, test, **settings, **options)
    described = {"test": test} if row.supply == "load and test" else {"input_shape": SHAPE}
    workload = neurofed.define_workload(create_model, load=load, **described, **settings)
    return neurofed.run(workload, workers=2, data={"site": write_sites(row, folder / "parts")}, **options)


@pytest.fixture(scope="module")
def clean_run(tmp_path_factory):
    return functools.cache(lambda is_spikes: train(Row(is_spikes), tmp_path_factory.mktemp("clean")))


def count_accuracy(ended, is_spikes):
    inputs, labels = draw_clean(2, is_spikes)
    scores = ended.load_into(create_model()).eval()(torch.tensor(inputs).transpose(0, 1))
    return np.mean(scores.argmax(1).numpy() == labels)


@pytest.mark.parametrize("seed", SEEDS)
def test_a_form_is_refused_with_its_cause_or_gives_the_clean_result(seed, tmp_path, clean_run):
    row = draw_row(seed)
    if causes := [CAUSES[form] for form in (row.inputs, row.targets) if form in CAUSES]:
        with pytest.raises(ConfigError, match="|".join(causes)):
            train(row, tmp_path)
        return
    ended, clean = train(row, tmp_path), clean_run(row.is_spikes)
    assert ended.accuracy == pytest.approx(count_accuracy(ended, row.is_spikes))
    assert ended.accuracy == pytest.approx(clean.accuracy)
    assert ended.rounds[0]["energy_j"] == pytest.approx(clean.rounds[0]["energy_j"])


PACKAGE = f"""
import runpy
import neurofed

found = runpy.run_path({__file__!r})
WORKLOAD = neurofed.define_workload(
    found["create_model"], load=found["load"], input_shape=found["SHAPE"], name="own", **found["SETTINGS"]
)
"""


@pytest.mark.parametrize("row", [Row(True, "list of arrays", "texts"), Row(False, "float64", "column")])
def test_real_workers_give_the_clean_result(row, tmp_path, clean_run):
    (tmp_path / "pyproject.toml").write_text(
        '[project]\nname = "own"\nversion = "1"\n[project.entry-points."neurofed.workloads"]\nown = "own:WORKLOAD"\n'
    )
    tests = str(Path(__file__).parents[1])
    (tmp_path / "own.py").write_text(f"import sys\nsys.path.append({tests!r})\n{PACKAGE}")
    write_sites(row, tmp_path / "parts")
    command = "run", "--workload", "own", "--workers", "2", "--data", "site=parts", "--http", "off", "--json"
    done = run(*command, folder=tmp_path, environment=as_installed(tmp_path, tmp_path / "site"), timeout=190)
    assert done.returncode == 0, done.stderr
    report, clean = json.loads(done.stdout), clean_run(row.is_spikes)
    assert report["final"]["accuracy"] == pytest.approx(count_accuracy(clean, row.is_spikes))
    assert report["rounds"][0]["energy_j"] == pytest.approx(clean.rounds[0]["energy_j"])
