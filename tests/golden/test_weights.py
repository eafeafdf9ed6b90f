"""Trained weights, bit for bit: as they were, and the same however a round's batches are drawn."""

import hashlib
import json
import os
import platform
import sys
import tempfile
from contextlib import suppress
from pathlib import Path

import numpy as np
import pytest
import torch
from support.common import AtOnce
from support.families import TINY_RUNS, create_trainer, digest_weights, train_one_round
from support.folders import WRITERS, write_parts, write_video

from neurofed import open_run
from neurofed.cli import cli
from neurofed.options import spec
from neurofed.v1.control_pb2 import RunSpec
from worker.trainer import Trainer
from workloads.task import as_task
from workloads.training.parameters import state_arrays

GOLDEN = Path(__file__).with_name("weights.json")
REWRITE = "PYTHONPATH=.:tests python tests/golden/test_weights.py [CASE...]"
ENLARGING = {"local_epochs": "2", "images": "2"}
CASES = {
    "super-resolution, first half of the rounds": ("super-resolution", ENLARGING, 1),
    "super-resolution, second half": ("super-resolution", ENLARGING, 2),
    "super-resolution with a discriminator": (
        "super-resolution",
        {**ENLARGING, "distillation": "0.5", "adversarial": "0.1"},
        1,
    ),
    "interpolation": ("interpolation", {"images": "4", "size": "32", "passes": "1"}, 1),
    "video-captioning": ("video-captioning", {"local_epochs": "2", "train_clips": "24"}, 1),
}
"""Workload, settings and round."""
CLIPS = "--set workload.train_clips=16 --set workload.test_clips=4"
SGD = "--set workload.optimizer=sgd"
RUNS = {
    "video-classification": ("video-classification", None, f"{CLIPS} --set workload.lr_half_rounds=1"),
    "video-classification, SGD and a codec": ("video-classification", None, f"{CLIPS} {SGD} --codec top-k"),
    "image-classification": ("image-classification", None, "--local-steps 4 --strategy fedadam"),
    "image-classification, VGG-9": (
        "image-classification",
        None,
        f"--local-steps 2 {SGD} --set workload.model=vgg9 --set workload.width=0.05 --set workload.norm=batch "
        "--set workload.micro_batch=10 --set workload.lr_drops=1 --set workload.partition=dirichlet",
    ),
    "changing-world": ("changing-world", None, "--local-steps 4 --late-layers 2 --warm-up 1"),
    "tclsta, all stages": ("tclsta", None, f"{CLIPS} --rounds 4"),
    "private images": ("image-classification", WRITERS["image-classification"], "--strategy scaffold"),
    "private images, equal weights": ("image-classification", WRITERS["image-classification"], "--equal-weights"),
    "private event recordings": ("tclsta", WRITERS["tclsta"], "--rounds 4 --strategy fedprox"),
    "private videos": ("tclsta", write_video, "--rounds 1"),
    "private videos with captions": ("video-captioning", write_video, "--rounds 1 --set workload.precision=fp32"),
    "private images, super-resolution": ("super-resolution", WRITERS["super-resolution"], ""),
    "private images, interpolation": ("interpolation", WRITERS["interpolation"], "--set workload.size=32"),
}
"""Whole runs of two workers: workload, what writes its private examples, and options."""


def digest(case, wrap=lambda task: task):
    """Of the weights after one round of one worker that has all data."""
    workload, settings, number = CASES[case]
    run = spec.default_spec()
    run.MergeFrom(RunSpec(workload=workload, preset="tiny", seed=5, rounds=2, settings=settings))
    trainer = Trainer(spec.to_run_config(run), "core20_28nm")
    task = trainer.task = as_task(wrap(trainer.task))
    model = task.build_model()
    task.calibrate(model)
    trained = trainer.train(state_arrays(model), 0, 1, number, lambda *_: None).arrays
    found = hashlib.sha256()
    for name in sorted(trained):
        found.update(name.encode() + np.ascontiguousarray(trained[name]).tobytes())
    return found.hexdigest()


def digest_run(case, folder):
    """Of the last model of a simulated run."""
    workload, write, options = RUNS[case]
    data = f"--data own={write_parts(folder / 'parts', write, (4, 6))}" if write else ""
    common = f"--workload {workload} --preset tiny --seed 5 --workers 2 --processes 1 --out {folder} --run-id golden"
    with suppress(SystemExit):
        cli(f"simulate {common} {data} {options}".split(), standalone_mode=False)
    report = open_run(folder / "golden").report
    assert report["state"] == "completed", report["reason"]
    return report["rounds"][-1]["model_sha256"]


def digest_family(case, folder):
    """Of the weights after the sums and one round of a model family."""
    stored = {"measure_norms": "false", "head": "last-stage"} if "resnet18" in case else {}  # as in a stored run
    if case == "tclsta loose":
        stored["span_s"] = "0"
    if case in ("video-captioning pretrained", "video-captioning clip"):
        stored["movement_gain"] = "1"
    if case == "video-captioning clip":
        stored["frames_gain"] = "0.1"
    return digest_weights(train_one_round(create_trainer(case, folder, **stored)))


def machine():
    """What rounding depends on."""
    lines = Path("/proc/cpuinfo").read_text().splitlines() if Path("/proc/cpuinfo").exists() else []
    model = next((line.partition(":")[2].strip() for line in lines if line.startswith("model name")), "")
    versions = f"torch {torch.__version__}, numpy {np.__version__}"
    return f"{platform.machine()}, {model}, {torch.backends.cpu.get_cpu_capability()}, {versions}"


CROSSOVER = "0.5"
"""Where kernels stop following events. It decides the last bits."""


@pytest.fixture(autouse=True)
def same_rounding(monkeypatch):
    monkeypatch.setenv("NEUROFED_CROSSOVER", CROSSOVER)
    before = torch.get_num_threads()
    torch.set_num_threads(1)
    yield
    torch.set_num_threads(before)


def assert_golden(case, found):
    golden = json.loads(GOLDEN.read_text()).get(machine(), {})
    if case not in golden:
        pytest.skip(f"no digest is of {machine()}, and other machines round differently: add it with {REWRITE}")
    assert found == golden[case], f"if the weights are meant to change, run {REWRITE}"


@pytest.mark.slow
@pytest.mark.parametrize("case", CASES)
def test_weights_do_not_depend_on_when_batches_are_drawn_and_are_what_they_were(case):
    found = digest(case)
    assert found == digest(case, AtOnce)
    assert_golden(case, found)


@pytest.mark.slow
@pytest.mark.parametrize("case", RUNS)
def test_a_whole_run_ends_with_the_golden_weights(case, tmp_path):
    assert_golden(case, digest_run(case, tmp_path))


@pytest.mark.slow
@pytest.mark.parametrize("case", TINY_RUNS)
def test_each_model_family_trains_the_golden_weights(case, tmp_path):
    assert_golden(case, digest_family(case, tmp_path))


def compute_digest(case):
    if case in CASES:
        return digest(case)
    with tempfile.TemporaryDirectory() as folder:
        return (digest_run if case in RUNS else digest_family)(case, Path(folder))


def rewrite_golden(cases):
    """Store this machine's digests. If one changes, those of the same case on other machines are outdated."""
    golden = json.loads(GOLDEN.read_text())
    own = golden.setdefault(machine(), {})
    for case in cases:
        found = compute_digest(case)
        if own.get(case, found) != found:
            for digests in golden.values():
                digests.pop(case, None)
        own[case] = found
        GOLDEN.write_text(json.dumps(golden, indent=2) + "\n")


if __name__ == "__main__":
    torch.set_num_threads(1)
    os.environ["NEUROFED_CROSSOVER"] = CROSSOVER
    rewrite_golden(sys.argv[1:] or [*CASES, *RUNS, *TINY_RUNS])
