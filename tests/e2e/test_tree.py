"""Aggregators below an aggregator, with real processes: the bits of one aggregator that has all the workers."""

from __future__ import annotations

import json
import os
import signal
import subprocess
from pathlib import Path
from typing import Any

import pytest
from support.pictures import parts

pytestmark = pytest.mark.e2e

CHOSEN = ("--preset", "tiny", "--seed", "3", "--rounds", "3", "--local-steps", "3")


def _start_tree(federation: Any, sizes: tuple[int, int], folder: Path | None = None) -> list[subprocess.Popen[str]]:
    """An aggregator with two below it, with so many workers, which may bring data; returns the two."""
    for process in federation.processes:  # an earlier aggregator owns the folder
        process.kill()
        process.wait()
    federation.start_server("--out", "runs")
    relays = []
    for group, below in enumerate(sizes):
        file = federation.folder / f"relay-{group}"
        options = ("--name", f"relay-{group}", "--workers", str(below), "--address-file", str(file))
        relays.append(federation.start("relay", federation.address, *options))
        federation.wait_until(file.exists, "an aggregator below")
        for k in range(below):
            data = ("--data", f"camera={folder / f'worker-{sum(sizes[:group]) + k}'}") if folder else ()
            options = ("--name", f"worker-{group}-{k}", "--data-tells", "counts", *data)
            federation.start("worker", "join", Path(file).read_text(), *options)
    return relays


def _submit(federation: Any, *options: str) -> subprocess.CompletedProcess[str]:
    asked = ("submit", "--address", federation.address, *CHOSEN, "--workers", "2", "--run-id", "r", *options)
    done: subprocess.CompletedProcess[str] = federation.command(*asked)
    return done


@pytest.mark.slow
def test_a_tree_of_uneven_relays_trains_the_bits_of_a_flat_federation(federation: Any) -> None:
    expected = federation.train(*CHOSEN, run_id="flat", workers=4)
    _start_tree(federation, (1, 3))
    done = _submit(federation, "--strategy", "tree")
    assert done.returncode == 0, done.stderr
    assert federation.wait_for("r", "run_finished").run_finished.reason == ""
    report = federation.report("r")
    assert [row["model_sha256"] for row in report["rounds"]] == [row["model_sha256"] for row in expected["rounds"]]
    assert report["final"]["examples"] == expected["final"]["examples"]
    assert report["final"]["energy_j"] == pytest.approx(expected["final"]["energy_j"])
    assert {w["name"] for w in report["final"]["workers"]} == {"relay-0", "relay-1"}


@pytest.mark.slow
def test_a_tree_of_workers_with_folders_of_their_own_trains_the_bits_of_a_flat_federation(
    federation: Any, tmp_path: Path
) -> None:
    folder = parts(tmp_path / "parts", "blue green", "green red", "blue red", "red white")
    images = ("--workload", "image-classification", "--data")
    few = ("--rounds", "2", "--equal-weights")
    flat = federation.command(
        "simulate",
        *CHOSEN,
        *images,
        f"camera={folder}",
        *few,
        "--workers",
        "4",
        "--processes",
        "1",
        "--json",
        timeout=300,
    )
    expected = json.loads(flat.stdout)
    _start_tree(federation, (3, 1), folder)
    done = _submit(federation, "--strategy", "tree", *images, "camera", *few)
    assert done.returncode == 0, done.stderr
    report = federation.report("r")
    assert (report["state"], report["reason"]) == ("completed", "")
    assert [row["model_sha256"] for row in report["rounds"]] == [row["model_sha256"] for row in expected["rounds"]]
    assert report["data"]["classes"] == ["blue", "green", "red", "white"]
    assert report["data"]["examples"] == {"relay-0": 150, "relay-1": 70}
    for key in ("confusion", "accuracy_interval", "balanced_accuracy"):
        assert report["quality"][key] == expected["quality"][key]
    for row, its in zip(report["rounds"], expected["rounds"], strict=True):
        assert row["accuracy"] == pytest.approx(its["accuracy"])
        assert sum(w["held_out"] for w in row["workers"]) == sum(w["held_out"] for w in its["workers"])


@pytest.mark.slow
def test_a_killed_aggregator_below_ends_no_run_that_can_do_without_it(federation: Any) -> None:
    relays = _start_tree(federation, (1, 1))
    federation.hold_at("r", "checkpoint_written")
    assert _submit(federation, "--strategy", "tree", "--min-workers", "1").returncode == 0
    federation.wait_for_hold()
    os.kill(relays[1].pid, signal.SIGKILL)
    federation.release()
    finished = federation.wait_for("r", "run_finished").run_finished
    assert (finished.exit_code, finished.reason) == (0, "")
    assert len(federation.events("r", "worker_lost")) == 1


def test_a_group_does_no_task_of_a_run_that_takes_no_sums(federation: Any) -> None:
    _start_tree(federation, (1, 1))
    assert _submit(federation, "--strategy", "fedavg").returncode == 0
    assert federation.wait_for("r", "run_finished").run_finished.exit_code == 31
    failed = federation.events("r", "task_failed")
    assert "needs --strategy tree" in failed[0].task_failed.reason


def test_a_tree_is_not_asked_for_what_needs_each_update(federation: Any) -> None:
    federation.start_server("--out", "runs")
    done = _submit(federation, "--strategy", "tree", "--codec", "top-k")
    assert done.returncode == 10
    assert "cannot be used with --codec" in done.stderr
