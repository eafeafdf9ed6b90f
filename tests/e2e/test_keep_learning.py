"""The commands of docs/cameras.md, and what else a standing run does with real processes."""

from __future__ import annotations

import datetime as dt
import json
import os
import re
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from support.common import need
from support.docker import ROOT, Compose, need_engine
from support.manual import read_section
from support.pictures import pictures
from support.testbed.processes import free_port

from neurofed.storage import state_file

pytestmark = pytest.mark.e2e
RUN = ("--workload", "image-classification", "--preset", "tiny", "--data", "camera", "--run-id", "r", "--rounds", "9")


def _commands(section: str) -> str:
    text = read_section("cameras", section)
    return "".join(re.findall(r"```sh\n(.*?)```", text, re.DOTALL))


def _walk(commands: str, folder: Path, **variables: str) -> list[str]:
    """Returns the board's two predictions."""
    for name in ("examples", "deploy", "compose.yaml"):
        (folder / name).symlink_to(ROOT / name)
    env = {**os.environ, **variables, "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    with (folder / "output").open("w") as file:
        done = subprocess.run(
            ["bash", "-ec", commands],
            cwd=folder,
            env=env,
            stdin=subprocess.DEVNULL,
            stdout=file,
            timeout=800,
            check=False,
        )
    output = (folder / "output").read_text()
    assert done.returncode == 0, output
    assert re.search(r"^round \d+ +(deployed|current) ", output, re.MULTILINE), output
    return re.findall(r"up\.avi: (.+)", output)


@pytest.mark.slow
@pytest.mark.drill
@pytest.mark.timeout(900)
def test_the_walk_on_one_machine(federation: Any) -> None:
    need("av", "video")
    address, port = f"127.0.0.1:{free_port()}", free_port()
    commands = _commands("On one machine").replace("127.0.0.1:9050", address)
    commands = commands.replace(":8011", f":{port + 1}").replace("80${n}0", f"$((n == 1 ? {port} : 0))")
    names = ("NEUROFED_SERVER_LISTEN", "NEUROFED_SUBMIT_ADDRESS", "NEUROFED_RUNS_ADDRESS")
    before, after = _walk(commands, federation.folder, **dict.fromkeys(names, address))
    assert before.startswith(("left", "right"))
    assert after.startswith("up")
    report = json.loads((federation.runs / "yard/report.json").read_text())
    assert [board["accuracy"] < 0 for board in report["standing"]["drift"].values()] == [True] * 3
    groups = report["bursts"][-1]["groups"]
    assert groups["new"]["before"] < min(groups["new"]["after"], groups["old"]["before"])


@pytest.mark.drill
@pytest.mark.timeout(900)
def test_the_walk_with_compose(tmp_path: Path) -> None:
    """Its bursts are short. The other walk shows what is learnt, and test_compose.py that containers learn the same."""
    compose = Compose(need_engine(), "neurofed-walk", tmp_path, "compose.yaml")
    commands = _commands("With Compose").replace("docker compose build\n", "")
    shorter = {"epochs=4": "epochs=1", "--burst 5": "--burst 1", "round 5/": "round 1/", "round 10/": "round 2/"}
    for long, short in shorter.items():
        assert long in commands
        commands = commands.replace(long, short)
    try:
        before, after = _walk(commands, tmp_path, COMPOSE_PROJECT_NAME=compose.project)
        assert before.startswith(("left", "right"))
        assert after != before, "the board has the model of the second burst"
    finally:
        compose("down", "--volumes", "--remove-orphans")
        compose.engine.close()


def _board(federation: Any, name: str, *options: str) -> Any:
    own = ("--name", name, "--data", f"camera={name}", "--state-dir", f"state-{name}", "--serve", "0")
    return federation.start("worker", "join", federation.address, *own, *options)


def _do(federation: Any, *arguments: str) -> Any:
    done = federation.command(*arguments, "--address", federation.address)
    assert done.returncode == 0, done.stderr
    return done.stdout


def _served(federation: Any, name: str) -> int:
    path = federation.folder / f"state-{name}" / "model.safetensors"
    return state_file.read(path)[1]["round"] if path.exists() else 0


@pytest.mark.slow
def test_hours_a_schedule_and_the_way_back(federation: Any, tmp_path: Path) -> None:
    server, hour = federation.start_server(), dt.datetime.now().hour
    for name in "ab":
        pictures(tmp_path / name, "blue green", 10)
    later = ("--hours", f"{(hour + 3) % 24}-{(hour + 4) % 24}")
    _board(federation, "b", *later)
    _do(federation, "submit", *RUN, "--workers", "1", "--every-s", "9999", "--burst", "4", "--late-layers", "1")
    assert federation.wait_for("r", "run_paused").run_paused.until_workers == 1
    assert "off-hours" in _do(federation, "workers")
    _board(federation, "a")
    due_s = federation.wait_for("r", "run_paused", 2).run_paused.until_unix_s
    assert due_s == pytest.approx(federation.events("r")[0].time_unix_s + 9999, abs=1e-3)
    _do(federation, "resume", "r")
    federation.wait_for("r", "run_paused", 3)
    assert [list(event.round_started.workers) for event in federation.events("r", "round_started")] == [["a"]] * 8
    assert _served(federation, "b") == 8
    server.kill()
    server.wait()
    federation.start_server(listen=federation.address)
    listed = json.loads(_do(federation, "models", "r", "--use", "4", "--json"))
    (best,) = (row["round"] for row in listed if row["best"])
    listed = [row for row in listed if row["round"] != best or best in (8, 7, 6, 4)]
    assert [(row["round"], row["in_use"]) for row in listed] == [(8, False), (7, False), (6, False), (4, True)]
    federation.wait_until(lambda: _served(federation, "a") == _served(federation, "b") == 4, "the older model")
    _do(federation, "pause", "r")
    assert not federation.wait_for("r", "run_paused", 4).run_paused.until_unix_s


@pytest.mark.slow
@pytest.mark.parametrize("more", [("--codec", "int8", "--set", "codec.down=int8"), ("--strategy", "scaffold")])
def test_the_boards_own_tests_keep_a_worse_model_from_it(federation: Any, tmp_path: Path, more: tuple[str]) -> None:
    federation.start_server()
    train = pictures(tmp_path / "a" / "train", "blue green", 20)
    pictures(tmp_path / "a" / "test", "blue green", 10, seed=7)
    _board(federation, "a")
    chosen = ("--workers", "1", "--every-s", "9999", "--max-drop", "0.1", "--set", "workload.local_epochs=20")
    _do(federation, "submit", *RUN, *chosen, *more)
    for number, in_use in ((1, 1), (2, 1), (3, 3)):  # the labels are right, wrong, and right again
        federation.wait_for("r", "run_paused", number)
        assert _served(federation, "a") == in_use
        for old, new in (("blue", "other"), ("green", "blue"), ("other", "green")):
            (train / old).rename(train / new)
        _do(federation, "resume" if number < 3 else "stop", "r")
    standing = federation.report("r")["standing"]
    assert (standing["model_round"], standing["models_refused"]) == (3, 1)


@pytest.mark.slow
def test_a_round_without_updates_is_repeated_when_the_board_is_back(federation: Any, tmp_path: Path) -> None:
    federation.start_server()
    pictures(tmp_path / "a", "blue green", 10)
    board = _board(federation, "a")
    _do(federation, "submit", *RUN, "--workers", "1", "--every-s", "9999", "--round-timeout-s", "60")
    federation.wait_for("r", "run_paused")
    os.kill(board.pid, signal.SIGSTOP)
    _do(federation, "resume", "r")
    federation.wait_for("r", "round_started", 2)
    board.kill()
    assert "round 2 needs 1 updates" in federation.wait_for("r", "run_paused", 2).run_paused.fault
    _board(federation, "a")
    assert federation.wait_for("r", "checkpoint_written", 2).checkpoint_written.round == 2
