"""`neurofed simulate` as a command: the bits of `neurofed run`, and no round lost to a kill."""

from __future__ import annotations

import json
import os
import signal
from pathlib import Path
from typing import Any

import pytest
import support.paced
from support.pictures import parts, pictures

pytestmark = pytest.mark.e2e

CHOSEN = ("--seed", "3", "--codec", "top-k", "--selection", "uniform", "--rounds", "3", "--json")
BRIEF = ("--preset", "tiny", "--local-steps", "3", *CHOSEN)
PATIENCE_S = 300.0


def _report(done: Any) -> dict[str, Any]:
    assert done.returncode == 0, done.stderr
    report: dict[str, Any] = json.loads(done.stdout)
    return report


def _digests(report: dict[str, Any]) -> list[str]:
    return [row["model_sha256"] for row in report["rounds"]]


@pytest.mark.slow
def test_simulated_clients_train_the_bits_of_real_workers_at_the_same_bill(federation: Any) -> None:
    fraction = ("--set", "selection.fraction=0.6666666666666666")
    real = federation.train(*BRIEF[:-1], *fraction, run_id="real", workers=3)
    asked = ("--clients", "3", "--per-round", "2", "--processes", "2")
    (federation.folder / "worker.py").write_text("raise ImportError('this is the user's')")
    simulated = _report(federation.command("simulate", *BRIEF, *asked, "--run-id", "s", timeout=PATIENCE_S))
    assert _digests(simulated) == _digests(real)
    for name in ("energy_j", "cycles", "dram_bytes", "examples", "accuracy", "updates"):
        assert simulated["final"][name] == real["final"][name]
    assert simulated["simulation"]["now_s_modelled"] == pytest.approx(simulated["final"]["emulated_s"])
    assert [len(row["workers"]) for row in simulated["rounds"]] == [2, 2, 2]


@pytest.mark.slow
def test_a_preset_chooses_the_clients_unless_the_command_does(federation: Any, tmp_path: Path) -> None:
    folder = pictures(tmp_path / "all", "blue green", 20)
    small = ("model=conv3", "channels=4", "steps=1", "local_epochs=1", f"folder={folder}")
    chosen = ("--workload", "image-classification", "--preset", "fedsnn-cifar10", "--rounds", "1", "--json")
    chosen += tuple(part for setting in small for part in ("--set", f"workload.{setting}"))
    for more, clients, per_round in ((), 10, 2), (("--per-round", "3"), 10, 3), (("--clients", "4"), 4, 2):
        report = _report(federation.command("simulate", *chosen, *more, "--processes", "1", timeout=PATIENCE_S))
        assert (report["workers"], len(report["rounds"][0]["workers"])) == (clients, per_round)


@pytest.mark.slow
def test_both_start_with_the_weights_of_another_run_and_a_new_last_layer(federation: Any, tmp_path: Path) -> None:
    chosen = ("--workload", "image-classification", "--preset", "tiny", "--rounds", "1", "--workers", "2", "--json")
    _report(federation.command("simulate", *chosen, "--run-id", "digits", timeout=PATIENCE_S))
    folder = parts(tmp_path / "parts", "blue green", "green red")
    asked = (*chosen, "--data", f"camera={folder}", "--initial", "digits", "--run-id")
    real = _report(federation.command("run", *asked, "real", "--http", "off", timeout=PATIENCE_S))
    simulated = _report(federation.command("simulate", *asked, "s", timeout=PATIENCE_S))
    assert _digests(simulated) == _digests(real)
    note = "starts with the weights of digits after round 1; the output layer is new, as none of its classes is left"
    assert note in real["notes"]


@pytest.mark.slow
def test_clients_with_folders_of_their_own_train_the_bits_of_real_workers(federation: Any, tmp_path: Path) -> None:
    folder = parts(tmp_path / "my parts", "blue green", "green red", "blue red")
    chosen = ("--workload", "image-classification", "--preset", "tiny", "--rounds", "2", "--workers", "3", "--json")
    asked = (*chosen, "--data", f"camera={folder}", "--local-steps", "4", "--equal-weights", "--run-id")
    real = _report(federation.command("run", *asked, "real", "--http", "off", timeout=PATIENCE_S))
    simulated = _report(federation.command("simulate", *asked, "s", "--processes", "2", timeout=PATIENCE_S))
    assert _digests(simulated) == _digests(real)
    assert simulated["data"] == real["data"]
    assert [row["metrics"] for row in simulated["rounds"]] == [row["metrics"] for row in real["rounds"]]
    assert simulated["data"]["classes"] == ["blue", "green", "red"]
    few = _report(
        federation.command("simulate", *asked, "few", "--per-round", "2", "--processes", "1", timeout=PATIENCE_S)
    )
    for row in few["rounds"]:
        assert [bool(worker["scores"]) for worker in row["workers"]] == [True, True]


@pytest.mark.slow
def test_a_killed_simulation_goes_on_with_the_same_bits_and_leaves_no_process(federation: Any) -> None:
    asked = (*support.paced.CHOSEN, *CHOSEN, "--clients", "4", "--per-round", "2")
    whole = _report(federation.command("simulate", *asked, "--processes", "1", "--run-id", "whole", timeout=PATIENCE_S))
    federation.hold_at("cut", "checkpoint_written")
    process = federation.start("simulate", *asked, "--processes", "2", "--run-id", "cut")
    federation.wait_for_hold()
    children = federation.others()
    os.kill(process.pid, signal.SIGKILL)
    process.wait()
    assert children
    federation.wait_until(lambda: not federation.others(), "the end of its processes")
    report = _report(
        federation.command("simulate", "--resume", "cut", "--processes", "1", "--json", timeout=PATIENCE_S)
    )
    assert _digests(report) == _digests(whole)
    assert report["simulation"] == whole["simulation"]


def test_ctrl_c_keeps_what_is_trained(federation: Any) -> None:
    options = [option for option in CHOSEN if option != "--json"]
    process = federation.start("simulate", *support.paced.CHOSEN, *options, "--processes", "1", "--run-id", "r")
    federation.wait_for("r", "run_started")
    os.kill(process.pid, signal.SIGINT)
    federation.wait_until(lambda: process.poll() is not None, "the end")
    assert process.returncode == 35, federation.log_of(process)
    assert "next, to continue the run: neurofed simulate --resume r\n" in federation.log_of(process)
    assert federation.report("r")["state"] == "stopped"


@pytest.mark.slow
def test_what_cannot_be_is_said_at_once(federation: Any, tmp_path: Path) -> None:
    folder = parts(tmp_path / "parts", "blue green", "green red")
    own = ("--workload", "image-classification", "--preset", "tiny", "--data", f"camera={folder}")
    for arguments, code, told in (
        (("--clients", "3", "--per-round", "4"), 10, "expected 1 to 3, the number of clients"),
        (("--privacy", "secure-aggregation", "--clients", "4"), 10, "secure aggregation"),
        (("--resume", "nothing"), 32, "no run to resume"),
        (("--population", "no.toml"), 10, "no.toml"),
        ((*own, "--workers", "3"), 10, "no folder worker-2, but each of the 3 workers needs one"),
        ((*own, "--workers", "2", "--new-examples", "5"), 10, "--new-examples needs workers that report"),
    ):
        done = federation.command("simulate", *arguments, timeout=PATIENCE_S)
        assert (done.returncode, told in done.stderr) == (code, True), done.stderr


@pytest.mark.slow
def test_the_note_on_different_classes_is_printed(federation: Any, tmp_path: Path) -> None:
    folder = parts(tmp_path / "parts", "blue", "green", "red")
    chosen = ("--workload", "image-classification", "--preset", "tiny", "--rounds", "1", "--no-trace")
    done = federation.command("simulate", *chosen, "--data", f"camera={folder}", "--processes", "1", timeout=PATIENCE_S)
    assert done.stderr.count("the workers have different classes") == 1
