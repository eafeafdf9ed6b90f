"""The model in use of real boards, through trials, pins, restarts and lost folders."""

from __future__ import annotations

import json
import urllib.error
import urllib.request
from typing import Any

import pytest
from support.pictures import pictures

from neurofed.client import AggregatorClient

pytestmark = [pytest.mark.e2e, pytest.mark.slow]
IMAGES = ("--workload", "image-classification", "--preset", "tiny")
TEST_DATA = ("--data", "camera=tests")
STANDING = ("--every-s", "9999", "--rounds", "99")


class Board:
    """A worker with `--serve`."""

    def __init__(self, federation: Any, name: str, *data: str) -> None:
        self.federation, self.picture = federation, federation.folder / "camera/red/0-000.png"
        options = ("--name", name, "--state-dir", name, "--serve", "0", *(f"--data={folder}" for folder in data))
        self.process = federation.start("worker", "join", federation.address, *options)
        federation.wait_until(lambda: "over gRPC at " in federation.log_of(self.process), "the ports")
        words = federation.log_of(self.process).partition("predictions at ")[2].split()
        self.url, self.grpc = words[0], words[5]

    def ask(self, name: str = "") -> str | int:
        """The model that answers, or the status of the refusal."""
        try:
            with urllib.request.urlopen(f"{self.url}?model={name}", self.picture.read_bytes()) as response:
                return "{run}@{round}".format(**json.load(response)["model"])
        except urllib.error.HTTPError as error:
            with error:
                return error.code

    def wait_for(self, model: str, name: str = "") -> None:
        self.federation.wait_until(lambda: self.ask(name) == model, f"the model {model}")

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


def _do(federation: Any, *arguments: str) -> str:
    done = federation.command(*arguments, "--address", federation.address)
    assert done.returncode == 0, done.stderr
    return str(done.stdout)


def _restart(federation: Any, server: Any) -> Any:
    server.kill()
    server.wait()
    return federation.start_server(*TEST_DATA, listen=federation.address)


def test_the_model_in_use_changes_only_when_it_should(federation: Any) -> None:
    for name in ("camera", "audio"):
        pictures(federation.folder / name, "blue red", 10)
    pictures(federation.folder / "tests", "blue red", 5, seed=7)  # enough to replace another run's model
    (federation.folder / "empty").mkdir()
    server, data = federation.start_server(*TEST_DATA), ("audio=audio", "camera=camera")
    board = Board(federation, "board", *data)

    def submit(run_id: str, *options: str) -> None:
        _do(federation, "submit", *IMAGES, "--workers", "1", "--data", "camera", "--run-id", run_id, *options)

    # A trial on generated data, and a run on other data
    federation.train("--preset", "tiny", "--rounds", "1", run_id="trial", workers=1)
    assert board.ask() == 503
    federation.train(*IMAGES, "--data", "camera", "--rounds", "2", run_id="door", workers=1)
    assert [board.ask(name) for name in ("", "camera", "door", "audio", "trial")] == ["door@2"] * 3 + [503, 404]
    federation.train(*IMAGES, "--data", "audio", "--rounds", "1", run_id="bell", workers=1)
    assert [board.ask(name) for name in ("", "audio", "bell")] == ["door@2", "bell@1", "bell@1"]
    predict = ("predict", str(board.picture), "--worker", board.grpc, "--json", "--model")
    assert json.loads(federation.command(*predict, "audio").stdout)["model"] == {"run": "bell", "round": 1}
    assert "use one of: camera (run door), audio (run bell)" in federation.command(*predict, "trial").stderr

    # A run on the same data that is not finished; a pin reaches the board between its rounds
    submit("long", "--rounds", "100000")
    federation.wait_for("long", "checkpoint_written", 2)
    assert board.ask() == "door@2"
    assert "camera: door@1 (pinned; without the pin: door@2)" in _do(federation, "use", "door@1")
    board.wait_for("door@1")
    _do(federation, "stop", "long")
    assert federation.report("long")["state"] == "stopped"
    assert not federation.events("long", "task_failed")
    assert all(event.task_sent.round for event in federation.events("long", "task_sent"))

    # A pin outlasts the checkpoints of its run, and restarts; a new board without examples gets it
    submit("yard", *STANDING, "--burst", "5")
    federation.wait_for("yard", "run_paused")
    assert board.ask() == "door@1"
    _do(federation, "use", "yard@3")
    _do(federation, "resume", "yard")
    federation.wait_for("yard", "run_paused", 2)
    assert board.ask() == "yard@3"
    board.kill()
    server.kill()
    board = Board(federation, "board", *data)
    assert [board.ask(), board.ask("audio")] == ["yard@3", "bell@1"]
    server = _restart(federation, server)
    late = Board(federation, "late", "camera=empty")
    late.wait_for("yard@3")
    _do(federation, "use", "--unpin", "camera")
    for each in (board, late):
        each.wait_for("yard@10")
    assert not list(federation.runs.glob("*/checkpoints/pinned-*"))

    # Of two standing runs, the newer one stays in use
    submit("newer", *STANDING, "--max-drop", "0.9")  # one round scores lower than ten
    federation.wait_for("newer", "run_paused")
    board.wait_for("newer@1")
    _do(federation, "resume", "yard")
    federation.wait_for("yard", "run_paused", 3)
    assert board.ask() == "newer@1"
    with AggregatorClient(federation.address) as client:
        federation.wait_until(lambda: "newer" in [model.run_id for model in client.workers()[0].models], "a heartbeat")
    assert "predicts with newer@1  predicts with bell@1" in _do(federation, "workers")

    # A renamed folder
    server.kill()
    (federation.runs / "newer").rename(federation.runs / "renamed")
    server = _restart(federation, server)
    assert "renamed is not listed, because it holds the run 'newer'" in federation.log_of(server)
    listed = json.loads(_do(federation, "use", "--json"))
    assert [(row["data"], row["run"], row["missing"]) for row in listed] == [
        ("", "trial", False),
        ("camera", "newer", True),
        ("audio", "bell", False),
    ]
    assert board.ask() == "newer@1"
    _do(federation, "use", "door")
    board.wait_for("door@2")
    for arguments, reason in ((("door@7",), "stored rounds: 2, 1"), (("--unpin", "camera"), "no model is pinned")):
        assert reason in federation.command("use", *arguments, "--address", federation.address).stderr
