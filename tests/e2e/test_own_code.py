"""A package's own data, round and strategy on real worker processes."""

import json
import runpy
from pathlib import Path

import numpy as np
import pytest
from sklearn.datasets import load_digits
from support.processes import as_installed, run

import neurofed
from neurofed.events.log import read_events

pytestmark = pytest.mark.slow

EXAMPLES = Path(__file__).parents[2] / "examples"
IMAGES, LABELS = load_digits(return_X_y=True)
IMAGES = (IMAGES / 16).astype(np.float32)
SITES = [np.flatnonzero(LABELS[:300] % 3 != site)[: 40 + 20 * site] for site in range(3)]
TEST = IMAGES[-40:], LABELS[-40:]
PACKAGE = """
import os, runpy, signal
from pathlib import Path
import numpy as np
import neurofed

example = runpy.run_path({example!r})
public = np.load(Path(__file__).with_name("public.npz"))
test = public["x"], public["y"]

def load(folder):
    with np.load(folder / "site.npz") as file:
        return (file["x"], file["y"]), test

def train(model, batches, optimizer, context):
    numbers = example["train"](model, batches, optimizer, context)
    if context.round == 3 and Path("kill").exists():
        Path("kill").unlink(missing_ok=True)
        os.killpg(0, signal.SIGKILL)  # `neurofed run` gives its aggregator and workers a group of their own
    return numbers

options = example["METHOD"] | {{"train": train}} | {more}
WORKLOAD = neurofed.define_workload(example["create_model"], load=load, test=test, classes=10, name="own", **options)
"""


def install(folder, example, more="{}"):
    (folder / "pyproject.toml").write_text(
        '[project]\nname = "own"\nversion = "1"\n[project.entry-points."neurofed.workloads"]\nown = "own:WORKLOAD"\n'
    )
    (folder / "own.py").write_text(PACKAGE.format(example=str(EXAMPLES / f"{example}.py"), more=more))
    np.savez(folder / "public.npz", x=TEST[0], y=TEST[1])
    for site, rows in enumerate(SITES):
        (folder / "parts" / f"worker-{site}").mkdir(parents=True)
        np.savez(folder / "parts" / f"worker-{site}" / "site.npz", x=IMAGES[rows], y=LABELS[rows])
    return as_installed(folder, folder / "site")


def run_workers(folder, environment, *options):
    command = ("run", "--data", "site=parts", "--http", "off", "--json", *options)
    return run(*command, folder=folder, environment=environment, timeout=190)


def federate(folder, example, rounds, **options):
    found = runpy.run_path(str(EXAMPLES / f"{example}.py"))
    clients = [(IMAGES[rows], LABELS[rows]) for rows in SITES]
    options = found["METHOD"] | options | {"rounds": rounds, "out": folder / "simulated", "progress": False}
    return neurofed.federate(found["create_model"], clients, TEST, **options)


def list_digests(report):
    return [row["model_sha256"] for row in report["rounds"]]


@pytest.mark.parametrize("example", ["distillation", "firing_rate_selection", "widths"])
def test_a_method_has_the_bits_of_federate_also_after_a_kill(tmp_path, example):
    environment = install(tmp_path, example)
    (tmp_path / "kill").touch()
    killed = run_workers(tmp_path, environment, "--workload", "own", "--workers", "3", "--rounds", "4", "--run-id", "r")
    assert not (tmp_path / "kill").exists(), killed.stderr
    assert killed.returncode
    resumed = run_workers(tmp_path, environment, "--resume", "r")
    assert resumed.returncode == 0, resumed.stderr
    report = json.loads(resumed.stdout)
    assert list_digests(report) == list_digests(federate(tmp_path, example, 4).report)
    assert report["final"]["accuracy"] > 0.2

    results = [
        e.result_received for e in read_events(tmp_path / "runs/r/events.jsonl") if e.HasField("result_received")
    ]
    first = {one.worker: one for one in results if one.round == 1}
    if example == "firing_rate_selection":
        assert sorted(first) == ["worker-0", "worker-1"]
        assert "worker-2" in {one.worker for one in results if one.round == 2}
        return
    assert [first[f"worker-{site}"].examples for site in range(3)] == [40, 60, 80]
    if example == "widths":
        narrow, middle, wide = (first[f"worker-{site}"].bytes_up for site in range(3))
        group_bytes = 4 * (64 * 32 + 32 * 10)
        assert middle - narrow > group_bytes < wide - middle


def test_a_package_carries_a_strategy_of_flower(tmp_path):
    from flwr.serverapp.strategy import FedAdam

    strategy = "__import__('flwr.serverapp.strategy', fromlist=['']).FedAdam(fraction_train=0.7, eta_l=0.01)"
    environment = install(tmp_path, "distillation", f"{{'strategy': {strategy}}}")
    done = run_workers(tmp_path, environment, "--workload", "own", "--workers", "3", "--rounds", "2")
    assert done.returncode == 0, done.stderr
    report = json.loads(done.stdout)
    assert report["strategy"] == "flower:FedAdam"
    simulated = federate(tmp_path, "distillation", 2, strategy=FedAdam(fraction_train=0.7, eta_l=0.01))
    assert list_digests(report) == list_digests(simulated.report)


def test_sites_files_train_under_secure_aggregation(tmp_path):
    options = ("--workload", "own", "--workers", "3", "--rounds", "1", "--privacy", "secure-aggregation")
    done = run_workers(tmp_path, install(tmp_path, "distillation"), *options)
    assert done.returncode == 0, done.stderr
    plain = federate(tmp_path, "distillation", 1)
    assert json.loads(done.stdout)["final"]["metrics"]["loss"] == pytest.approx(plain.metrics["loss"], rel=0.01)
