"""The scores at each site of a run on this machine, for each kind of model."""

import shutil

import numpy as np
import pytest
import torch
from support.families import TINY_RUNS, describe_run
from support.folders import write_folder, write_image, write_parts
from support.processes import run as run_command

import neurofed
from neurofed.errors import ConfigError

pytestmark = pytest.mark.slow
IN_CI = ("super-resolution unet",)
OWN_INPUTS = [case for case in TINY_RUNS if case.startswith("super-resolution") and case not in IN_CI]
"""A site makes the small images as their runs do, and `evaluate` by bicubic reduction."""
TINY = ("--workload", "image-classification", "--preset", "tiny")


def simulate(folder, name, *options, command=("simulate", "--processes", "1")):
    common = ("--run-id", name, "--workers", "2", "--rounds", "1", "--local-steps", "1")
    done = run_command(*command, *common, *options, folder=folder, timeout=300)
    assert done.returncode == 0, done.stderr
    return folder / "runs" / name


def list_scores(summary):
    return [site["scores"][0] for site in summary["sites"]]


@pytest.mark.parametrize("case", [pytest.param(c, marks=() if c in IN_CI else pytest.mark.drill) for c in TINY_RUNS])
def test_a_site_has_the_score_of_a_local_evaluation(case, tmp_path):
    spec, parts = describe_run(case, tmp_path), tmp_path / "parts"
    for number, (train, test) in enumerate([(4, 6), (4, 2), (0, 6)]):
        write_folder(parts / f"worker-{number}", TINY_RUNS[case].write, train, test, seed=number)
    settings = [part for key, value in spec.settings.items() for part in ("--set", f"workload.{key}={value}")]
    run = simulate(
        tmp_path, "r", "--workload", spec.workload, "--preset", spec.preset, "--data", "own=parts", *settings
    )
    held_out, _, new = list_scores(neurofed.evaluate_sites(parts, run=run))
    for score, site in ((held_out, "worker-0"), (new, "worker-2")):
        local = neurofed.evaluate(parts / site, run=run)
        assert (score["is_agreement"], score["examples"]) == (False, local.examples)
        if case not in OWN_INPUTS:
            assert score["score"] == pytest.approx(local.metrics[score["headline"]], rel=1e-4)
        assert score["interval"][0] <= score["score"] <= score["interval"][1]


def test_under_secure_aggregation_no_counts_and_no_trained_examples_are_told(tmp_path):
    parts = write_parts(tmp_path / "parts", write_image, [6, 6, 6])
    write_folder(parts / "worker-0", write_image, 6, 7)
    options = (*TINY, "--data", "own=parts", "--workers", "3", "--privacy", "secure-aggregation")
    run = simulate(tmp_path, "r", *options, command=["run"])
    shutil.rmtree(parts / "worker-1/test")
    held_out, trained, _ = list_scores(neurofed.evaluate_sites(parts, run=run))
    assert (held_out["examples"], held_out["interval"], held_out["weakest"]) == (None, None, [])
    assert held_out["score"] == float(f"{neurofed.evaluate(parts / 'worker-0', run=run).accuracy:.3g}")
    assert "--privacy" in trained["cause"]


def test_a_site_that_has_lost_its_state_is_not_taken_for_a_new_one(tmp_path):
    parts = write_parts(tmp_path / "parts", write_image, [6, 6])
    run = simulate(tmp_path, "r", *TINY, "--data", "own=parts")
    shutil.rmtree(run / "state/worker-1")
    shutil.rmtree(parts / "worker-1/test")
    assert list_scores(neurofed.evaluate_sites(parts, run=run))[1]["is_agreement"]


def test_a_model_of_shared_data_is_scored_on_all_examples_of_each_site(tmp_path):
    write_folder(tmp_path / "shared", write_image, 8, 4, seed=9)
    parts = write_parts(tmp_path / "parts", write_image, [6, 4])
    run = simulate(tmp_path, "r", *TINY, "--set", "workload.data=folder", "--set", f"workload.folder={tmp_path}/shared")
    with pytest.raises(ConfigError, match="name them with --data"):
        neurofed.evaluate_sites(parts, run=run)
    scores = list_scores(neurofed.evaluate_sites(parts, run=run, data="camera"))
    assert [(one["cause"], one["is_agreement"], one["examples"]) for one in scores] == [
        (None, False, 8),
        (None, False, 6),
    ]


def test_examples_of_load_whose_values_have_changed_are_not_taken_for_new_ones(tmp_path):
    def load(folder):
        rows = np.load(folder / "rows.npy")
        return (rows[:, :3] - rows[:, :3].mean(0)).astype("float32"), rows[:, 3].astype(int)

    rng, parts = np.random.default_rng(0), tmp_path / "parts"
    tables = [np.c_[rng.normal(size=(101, 3)), rng.integers(2, size=101)] for _ in range(3)]
    for number, rows in enumerate(tables):
        (parts / f"worker-{number}").mkdir(parents=True)
        np.save(parts / f"worker-{number}/rows.npy", rows[:100])
    workload = neurofed.define_workload(lambda: torch.nn.Linear(3, 2), load=load, input_shape=(3,), classes=2)
    run = neurofed.run(workload, data={"rows": parts}, workers=2, rounds=1, out=tmp_path / "runs")
    np.save(parts / "worker-1/rows.npy", tables[1])
    same, changed, new = list_scores(neurofed.evaluate_sites(parts, run=run))
    assert (same["cause"], same["examples"]) == (None, run.rounds[-1]["workers"][0]["held_out"])
    assert (changed["is_agreement"], changed["examples"]) == (True, 101)
    assert (new["examples"], new["score"]) == (100, neurofed.evaluate(parts / "worker-2", run=run).accuracy)
