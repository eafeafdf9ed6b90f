"""Workers that each train on a folder of their own: who takes part, what they agree on, and what leaves them."""

from __future__ import annotations

import json
import os
import signal
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from PIL import Image
from support.backbones import write_tiny_resnet
from support.pictures import pictures
from support.testbed.link import Link

from worker.privacy.budget import Budget

pytestmark = pytest.mark.e2e

WORKLOAD = ("--workload", "image-classification", "--preset", "tiny")


def _join(federation: Any, name: str, folder: Path) -> Any:
    state = ("--state-dir", f"state/{name}")  # a worker remembers its files, also those of another test
    return federation.start("worker", "join", federation.address, "--name", name, *state, "--data", f"camera={folder}")


def _submit(federation: Any, *options: str, run_id: str = "r") -> Any:
    return federation.command("submit", "--address", federation.address, *WORKLOAD, *options, "--run-id", run_id)


def test_boards_with_different_folders_train_one_model(federation: Any, tmp_path: Path) -> None:
    federation.start_server("--out", "runs")
    boards = {"a": "blue green", "b": "green red", "c": "blue red"}
    for number, (name, classes) in enumerate(boards.items()):
        _join(federation, name, pictures(tmp_path / name, classes, 20 + 10 * number, seed=number))
    federation.start("worker", "join", federation.address, "--name", "without")
    federation.wait_for_streams(4)
    listed = federation.command("workers", "--address", federation.address).stdout
    assert "camera: 40 images, 2 classes" in listed
    done = _submit(federation, "--data", "camera", "--workers", "3", "--rounds", "3", "--strategy", "scaffold")
    assert done.returncode == 0, done.stderr
    federation.wait_for("r", "round_aggregated")
    late = pictures(tmp_path / "late", "green white", 20, seed=9)
    (late / "green" / "broken.png").write_bytes(b"\x89PNG no picture")
    _join(federation, "late", late)
    report = federation.report("r")
    assert (report["state"], report["reason"]) == ("completed", "")
    data = report["data"]
    assert (data["name"], data["classes"]) == ("camera", ["blue", "green", "red"])
    assert data["examples"] == {"a": 40, "b": 60, "c": 80}
    assert {w["name"]: w["lacks_data"] for w in report["fleet"]}["without"]
    first = report["rounds"][0]
    assert [part["name"] for part in first["workers"]] == ["a", "b", "c"]
    for part in first["workers"]:
        assert part["metrics"]["own/examples"] + part["held_out"] == report["data"]["examples"][part["name"]]
        assert part["scores"].keys() == {"accuracy", "balanced-accuracy", "loss"}
    low, high = (first["metrics"][f"workers/accuracy/{end}"] for end in ("least", "most"))
    assert low <= first["accuracy"] == first["metrics"]["workers/accuracy"] <= high
    assert report["final"]["accuracy"] > 0.6
    assert not federation.events("r", "worker_quarantined")
    assert not federation.events("r", "task_failed")


def test_a_run_needs_classes_that_can_be_told_apart(federation: Any, tmp_path: Path) -> None:
    federation.start_server("--out", "runs")
    _join(federation, "a", pictures(tmp_path / "a", "blue green", 5))
    other = pictures(tmp_path / "b", "blue green", 5)
    (other / "green").rename(other / "Green")
    _join(federation, "b", other)
    assert _submit(federation, "--data", "camera", "--workers", "2").returncode == 0
    end = federation.wait_for("r", "run_finished").run_finished
    assert end.exit_code == 10
    assert "'Green' of b and 'green' of a" in end.reason


def test_what_takes_no_data_of_workers_is_refused_at_once(federation: Any) -> None:
    federation.start_server("--out", "runs")
    done = federation.command(
        "submit", "--address", federation.address, "--data=camera", "--workload=video-classification"
    )
    assert done.returncode == 10
    assert "image-classification" in done.stderr
    done = _submit(federation, "--data", "camera", "--workers", "2", "--buffer", "1")
    assert done.returncode == 10
    assert "neurofed server --data camera=FOLDER" in done.stderr


MARK = "zebrafinch"
"""In the names of all files and folders that nobody may hear of."""


def _marked(folder: Path, classes: str) -> tuple[Path, list[bytes]]:
    """Pictures of noise in marked folders, some of them broken, and rows of their pixels."""
    rng, rows = np.random.default_rng(7), []
    for name in classes.split():
        session = folder / name / f"{MARK}-session"
        session.mkdir(parents=True)
        for number in range(12):
            pixels = rng.integers(0, 256, (16, 16, 3), np.uint8)  # of the size that the network sees
            Image.fromarray(pixels).save(session / f"{MARK}-{number}.png")
            rows += [row.tobytes() for row in pixels]
        (session / f"{MARK}-broken.png").write_bytes(b"\x89PNG\r\n\x1a\n" + bytes(100))
        Image.fromarray(255 - pixels).save(folder / name / f"{MARK}-{name}.png")
    return folder, rows


@pytest.mark.slow
@pytest.mark.parametrize("tells", ["counts", "classes", "name"])
def test_nothing_of_the_data_leaves_a_worker(federation: Any, tmp_path: Path, tells: str) -> None:
    federation.start_server("--out", "runs")
    sent, rows = b"", []
    with Link(federation.address, keeps=True) as link:
        for name, classes in (("a", "heron egret"), ("b", "heron egret"), ("c", "plover stilt")):
            folder, its = _marked(tmp_path / f"{MARK}-{name}", classes)
            rows += its
            options = (
                "--name",
                name,
                "--data",
                f"camera={folder}",
                "--data-tells",
                tells,
                "--state-dir",
                str(tmp_path / name),
            )
            federation.start("worker", "join", link.address, *options)
        chosen = ("--set", "workload.classes=heron,egret")  # so the third worker's task fails
        done = _submit(federation, "--data", "camera", "--workers", "3", "--min-workers", "2", "--rounds", "2", *chosen)
        assert done.returncode == 0, done.stderr
        report = federation.report("r")
        sent = link.sent_up
    assert (report["state"], len(report["rounds"])) == ("completed", 2)
    assert any("c failed" in note for note in report["notes"])
    kept = b"".join(path.read_bytes() for path in sorted(federation.runs.rglob("*")) if path.is_file())
    assert len(rows) == 3 * 2 * 12 * 16
    for place in (sent, kept):
        assert len(place) > 10_000
        assert MARK.encode() not in place
        assert str(tmp_path).encode() not in place
        assert not [row for row in rows if row[:12] in place]
    assert (b"plover" in sent) == (tells != "name")
    assert b"balanced-accuracy" in sent
    assert (b"confusion" in sent) == (tells == "counts") == bool(report["quality"]["by_class"])
    assert (report["quality"]["majority_baseline"] is None) == (tells != "counts")


@pytest.mark.slow
def test_only_noisy_sums_leave_a_worker_with_a_budget_and_a_crash_spends_no_more(
    federation: Any, tmp_path: Path
) -> None:
    server, rows = federation.start_server("--out", "runs"), []
    with Link(federation.address, keeps=True) as link:
        for name, classes in (("a", "heron egret"), ("b", "heron"), ("c", "plover stilt")):
            folder, its = _marked(tmp_path / f"{MARK}-{name}", classes)
            rows += its
            options = ("--name", name, "--data", f"camera={folder}", "--state-dir", str(tmp_path / name))
            federation.start("worker", "join", link.address, *options, "--privacy-budget", "3")
        backbone = write_tiny_resnet(tmp_path / "tiny.safetensors")
        chosen = ("--preset", "pretrained", "--data", "camera", "--workers", "3", "--privacy", "dp-examples")
        settings = ("privacy.epsilon=3", "workload.classes=heron,egret", f"workload.backbone={backbone}")
        federation.hold_at("r", "round_aggregated", 2)
        done = _submit(federation, *chosen, "--set", "workload.size=16", *(f"--set={one}" for one in settings))
        assert done.returncode == 0, done.stderr
        federation.wait_for_hold()
        os.kill(server.pid, signal.SIGKILL)
        server.wait()
        federation.start_server("--out", "runs", listen=federation.address)
        report, sent = federation.report("r"), link.sent_up
    assert (report["state"], len(report["rounds"]), report["guarantee"]["unit"]) == ("completed", 40, "group")
    assert any(note.startswith("resumed at round") for note in report["notes"])
    for name in "abc":
        spent = Budget(tmp_path / name, "camera").summarize()["epsilon"]
        assert 2.8 < spent <= report["final"]["privacy"]["epsilon"] + 1e-9 <= report["guarantee"]["epsilon"]
    words = (MARK, "plover", "own/", "num-examples", "accuracy", "loss", "spike-rate", "gradient-density", "train-s")
    assert not [word for word in words if word.encode() in sent]
    assert not [row for row in rows if row[:12] in sent]
    assert report["data"]["examples"] == {}
    progress = [event.task_progress for event in federation.events("r", "task_progress")]
    assert not any(one.steps or one.features.total or one.features.done for one in progress)
    for row in report["rounds"]:
        assert [worker["metrics"] for worker in row["workers"]] == [row["workers"][0]["metrics"]] * 3


@pytest.mark.slow
def test_a_standing_run_goes_on_when_new_examples_have_come(federation: Any, tmp_path: Path) -> None:
    federation.start_server("--out", "runs")
    for name in ("a", "b"):
        folder = pictures(tmp_path / name, "blue green", 10)
        (folder / "neurofed-data.toml").write_text("tracks = false")  # the files' names look like TRACK_FRAME
        _join(federation, name, folder)
    federation.wait_for_streams(2)
    done = _submit(federation, "--data", "camera", "--workers", "2", "--rounds", "2", "--new-examples", "6")
    assert done.returncode == 0, done.stderr
    assert federation.wait_for("r", "run_paused").run_paused.until_examples == 46
    pictures(tmp_path / "b", "blue green", 4, seed=5)
    report = federation.report("r")
    assert report["state"] == "completed"
    examples = [
        {w["name"]: w["metrics"]["own/examples"] + w["held_out"] for w in row["workers"]} for row in report["rounds"]
    ]
    assert examples == [{"a": 20, "b": 20}, {"a": 20, "b": 28}]


@pytest.mark.slow
def test_a_model_that_bad_examples_made_worse_is_not_used(federation: Any, tmp_path: Path) -> None:
    tests, board = pictures(tmp_path / "tests", "blue green", 20, seed=7), pictures(tmp_path / "a", "blue green", 20)
    federation.start_server("--out", "runs", "--data", f"camera={tests}")
    _join(federation, "a", board)
    chosen = ("--data", "camera", "--workers", "1", "--rounds", "2", "--set", "workload.local_epochs=10")
    assert _submit(federation, *chosen, "--new-examples", "100", "--max-drop", "0.1").returncode == 0
    federation.wait_for("r", "run_paused")
    wrong = pictures(tmp_path / "wrong", "blue green", 60, seed=5)
    for folder, other in (("blue", "green"), ("green", "blue")):
        for file in (wrong / folder).iterdir():
            file.rename(board / other / file.name)
    report = federation.report("r")
    assert report["rounds"][1]["accuracy"] < report["rounds"][0]["accuracy"] - 0.1
    assert any(
        note.startswith("The run keeps the model of round 1, and not that of round 2") for note in report["notes"]
    )
    listed = json.loads(federation.command("models", "r", "--json").stdout)
    assert [(row["round"], row["in_use"], row["best"]) for row in listed] == [(2, False, False), (1, True, True)]


@pytest.mark.slow
def test_a_round_that_a_crash_cut_short_takes_its_files_again(federation: Any, tmp_path: Path) -> None:
    federation.start_server("--out", "runs")
    for name in ("a", "b"):
        _join(federation, name, pictures(tmp_path / name, "blue green", 30))
    federation.wait_for_streams(2)
    chosen = (
        "--data",
        "camera",
        "--workers",
        "2",
        "--set",
        "workload.local_epochs=10",
        "--codec",
        "int8",
        "--set",
        "codec.down=int8",
    )
    assert _submit(federation, *chosen, run_id="quiet").returncode == 0
    quiet = federation.report("quiet")
    federation.hold_at("cut", "result_received", 4)  # both workers have taken their files for round 2
    assert _submit(federation, *chosen, run_id="cut").returncode == 0
    federation.wait_for_hold()
    server, address = federation.processes[0], federation.address
    server.kill()
    server.wait()
    pictures(tmp_path / "a", "blue green", 9, seed=4)
    federation.start_server("--out", "runs", listen=address)
    cut = federation.report("cut")
    assert [event.run_started.first_round for event in federation.events("cut", "run_started")] == [1, 2]
    assert [row["model_sha256"] for row in cut["rounds"]] == [row["model_sha256"] for row in quiet["rounds"]]
    assert not [note for note in cut["notes"] if "other files" in note]
