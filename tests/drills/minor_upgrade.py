"""Upgrades a federation of the newest release with the commands of `docs/upgrade.md`: first Compose, then its board.

Compose has the aggregator and two workers. The board is a container with systemd, which has joined by an invitation.
Before the upgrade, two runs have ended, a model of the first is pinned, and the board serves a continual run's model.
Needs root, a clone with its history, and an engine of `deploy/ci/engine.sh` with the wheels of `deploy/ci/image.sh`.
It takes some minutes, with `--quick` too. It upgrades to HEAD, so commit your changes first.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from PIL import Image
from safetensors.numpy import load_file
from sklearn.datasets import load_digits
from support.releases import COMMITS
from support.results import finish, must, parse_arguments
from support.testbed.processes import free_port

from drills.manual.blocks import read_pages
from drills.upgrade import ENGINE_FOLDER, ENGINE_HOST, ROOT, UNIT, Board, wait_until
from neurofed.cluster.containers import connect
from neurofed.storage.run_folder import EVENTS_FILE
from neurofed.transport.peer_version import is_compatible

_OLD = list(COMMITS)[-1]
_NAME = "neurofed-minor-upgrade"
_BOARD = "board-1"
_CLI = "docker compose run --rm cli"
_REMOVE_ALL = "docker compose --profile '*' down --volumes --remove-orphans"
_SUBMIT = f"{_CLI} submit --workload image-classification --preset tiny"
_ENDED_RUNS = ("first", "second")
_INTERVAL_S = 20
_PATIENCE_S = 1200


@dataclass(frozen=True, slots=True)
class Host:
    """The machine with Compose. Its folder has the clone, and the files of the service `cli`."""

    folder: Path

    def __call__(self, commands: str) -> str:
        """Run commands in the clone, which must succeed. Returns their output."""
        environment = os.environ | {"COMPOSE_PROJECT_NAME": _NAME}
        shell = ["bash", "-ec", commands]
        return subprocess.check_output(shell, cwd=self.folder / "clone", env=environment, input="", text=True)

    def ask(self, command: str) -> Any:
        """The answer of a command of NeuroFed."""
        return json.loads(self(f"{_CLI} {command} --json"))

    def read_board(self) -> dict[str, Any]:
        """The board's row in the list of workers; empty while there is none."""
        return next((row for row in self.ask("workers") if row["name"] == _BOARD), {})

    def count_events(self, kind: str) -> int:
        """Of the continual run."""
        return self(f"docker compose exec aggregator cat /runs/continual/{EVENTS_FILE}").count(f'"{kind}"')


def _write_digits(folder: Path) -> None:
    """Each of the three workers gets images of its own."""
    digits = load_digits(n_class=2)
    owners = ("parts/worker-1", "parts/worker-2", "board")
    for number in range(120):
        file = folder / owners[number % 3] / str(digits.target[number]) / f"{number}.png"
        file.parent.mkdir(parents=True, exist_ok=True)
        Image.fromarray((digits.images[number] * 15).astype("uint8")).save(file)


def _clone_release(host: Host) -> None:
    """`git pull` then gives HEAD. Other drills use the same engine, so the images and the ports are not the usual."""
    subprocess.run(["git", "clone", "--quiet", "--no-checkout", ROOT, host.folder / "clone"], check=True)
    host(f"git checkout --quiet -b released {COMMITS[_OLD]}")
    host("git config branch.released.remote origin && git config branch.released.merge HEAD")
    settings = {
        "WORKERS": 2,
        "FILES": host.folder / "files",
        "WORKER_DATA": host.folder / "files/parts",
        "PUBLIC_HOST": ENGINE_HOST,
        "PUBLIC_PORTS": "9150-9152",
        "PAGE": f"127.0.0.1:{free_port()}",
        "SERVER_IMAGE": f"{_NAME}-server",
        "WORKER_IMAGE": f"{_NAME}-worker",
    }
    lines = (f"NEUROFED_{name}={value}\n" for name, value in settings.items())
    (host.folder / "clone/deploy/.env").write_text("".join(lines))


@contextmanager
def _start_old_federation(engine: Any) -> Iterator[tuple[Host, Board]]:
    """The newest release under Compose, and a board that has joined it."""
    engine.api.timeout = _PATIENCE_S  # an installation says nothing for minutes
    subprocess.run([ROOT / "deploy/ci/board.sh"], check=True, stdin=subprocess.DEVNULL)
    with tempfile.TemporaryDirectory(dir=ENGINE_FOLDER) as name, ExitStack() as stack:
        host = Host(Path(name))
        _write_digits(host.folder / "files")
        _clone_release(host)
        host(_REMOVE_ALL)  # what a killed drill has left
        stack.callback(host, _REMOVE_ALL)
        host("docker compose build && docker compose up --detach --wait")

        board = Board(engine, f"{_NAME}-board", {"/srv/digits": host.folder / "files/board"}, "bridge")
        stack.callback(board.container.remove, force=True, v=True)
        board.wait_for_systemd()
        board.use_mirror()
        invitation = host(f"{_CLI} invite {_BOARD} --data own=/srv/digits --serve 8070")
        board("sh", "-c", f"{invitation.strip()} --data door=/srv/digits")
        yield host, board


def _train_and_pin(host: Host, board: Board) -> None:
    for run in _ENDED_RUNS:
        host(f"{_SUBMIT} --data own --workers 3 --rounds 2 --run-id {run}")
        host(f"{_CLI} monitor {run}")
    host(f"{_CLI} use first@1")
    host(f"{_SUBMIT} --data door --workers 1 --rounds 9999 --burst 1 --every-s {_INTERVAL_S} --run-id continual")
    wait_until(lambda: host.count_events("run_paused") > 0, "the first training cycle")
    wait_until(lambda: _predict(board, "own") is not None and _predict(board, "door") is not None, "the board's models")


def _predict(board: Board, data: str) -> tuple[str, float, dict[str, Any]] | None:
    """The class, the confidence and the model of the board's answer; None if it has no answer."""
    file = board("sh", "-c", "ls /srv/digits/0/*").split()[0]
    code, output = board.try_command("wget", "-qO-", f"--post-file={file}", f"127.0.0.1:8070/predict?model={data}")
    if code:
        return None
    answer = json.loads(output)
    (best,) = answer["classes"]
    return best["class"], round(best["confidence"], 4), answer["model"]


def _describe_results(host: Host, board: Board, stage: str) -> dict[str, Any]:
    """What an upgrade must not change. `stage` names the exported files."""

    def read_weights(run: str) -> dict[str, bytes]:
        file = f"{stage}-{run}.safetensors"
        host(f"{_CLI} export {run} --model {file}")
        return {name: tensor.tobytes() for name, tensor in load_file(host.folder / "files" / file).items()}

    def select(rows: list[dict[str, Any]], *keys: str) -> list[list[Any]]:
        return [[row[key] for key in keys] for row in rows]

    ended = [row for row in host.ask("runs") if row["run_id"] in _ENDED_RUNS]
    pins = [row for row in host.ask("use") if row["pinned"]]
    assert (len(ended), len(pins)) == (len(_ENDED_RUNS), 1)
    logs = " ".join(f"/runs/{run}/{EVENTS_FILE}" for run in _ENDED_RUNS)
    return {
        "the states of the ended runs": select(ended, "run_id", "state"),
        "their event logs": host(f"docker compose exec aggregator cat {logs}"),
        "their lists of models": [select(host.ask(f"models {run}"), "round") for run in _ENDED_RUNS],
        "the weights of their models": [read_weights(run) for run in (*_ENDED_RUNS, "first@1")],
        "the pin": select(pins, "data", "run", "round"),
        "the board's answer with the pinned model": _predict(board, "own"),
    }


def _read_commands(section: str) -> list[str]:
    """The commands of the first block in a section of the manual's page."""
    return next(block for block in read_pages("HEAD")["docs/upgrade.md"] if section in block.headings).list_commands()


def _check_backup(file: Path) -> dict[str, bool]:
    with tarfile.open(file) as archive:
        names = archive.getnames()
    has_runs = all(any(name.endswith(f"{run}/{EVENTS_FILE}") for name in names) for run in _ENDED_RUNS)
    return {"the backup has the runs": has_runs, "the backup is private": file.stat().st_mode & 0o077 == 0}


def _check_refusal(host: Host, board: Board, process: str) -> dict[str, bool]:
    """`process` is the board's worker before the aggregator's upgrade."""
    wait_until(lambda: board.unit("StatusText").startswith("refused by"), "the refusal")
    rounds = host.count_events("round_aggregated")
    time.sleep(2 * _INTERVAL_S)
    listed = host(f"{_CLI} workers 2>&1")
    print(listed, file=sys.stderr)
    return {
        "the board's log has the remedy": "invite --upgrade" in board("journalctl", "--unit", UNIT),
        "the board is listed as refused": host.read_board()["condition"] == "refused",
        "the list has its version and the remedy": f"has neurofed {_OLD}" in listed and "invite --upgrade" in listed,
        "the list has the end of its certificate": "Its certificate is not renewed" in listed,
        "the refused process predicts": _predict(board, "door") is not None and board.unit("MainPID") == process,
        "the run says that it waits": "refused workers are upgraded" in host(f"{_CLI} runs"),
        "the run has no further round": host.count_events("round_aggregated") == rounds,
    }


def _count_workers_of_new_run(host: Host) -> int:
    host(f"{_SUBMIT} --data own --workers 3 --rounds 1 --initial first --run-id third")
    host(f"{_CLI} monitor third")
    report = json.loads(host("docker compose exec aggregator cat /runs/third/report.json"))
    return sum(worker["state"] == "done" for worker in report["rounds"][-1]["workers"])


def minor_upgrade_drill(engine: Any) -> dict[str, bool]:
    """Returns whether each promise has held."""
    with _start_old_federation(engine) as (host, board):
        _train_and_pin(host, board)
        before = _describe_results(host, board, "before")
        process = board.unit("MainPID")
        held = {"the board had the newest release": host.read_board()["version"].startswith(_OLD)}

        host("\n".join(_read_commands("Compose")))
        held |= _check_backup(host.folder / "clone/backup.tar.gz")
        held |= _check_refusal(host, board, process)

        rounds = host.count_events("round_aggregated")
        (invite,) = (command for command in _read_commands("Boards") if command.startswith(_CLI))
        print(board("sh", "-c", host(invite)), file=sys.stderr)
        wait_until(lambda: host.count_events("round_aggregated") > rounds, "a round of the continual run")
        held["one invitation gives the aggregator's version"] = is_compatible(host.read_board()["version"])
        held["the board predicts with the continual run"] = _predict(board, "door") is not None
        held["all workers train a new run from an old model"] = _count_workers_of_new_run(host) == 3

        after = _describe_results(host, board, "after")
        return held | {f"unchanged: {name}": after[name] == before[name] for name in before}


def main() -> None:
    """Run the drill."""
    chosen = parse_arguments(__doc__)
    held = minor_upgrade_drill(connect())
    finish("minor_upgrade", chosen, [], [], [must(name, int(holds), "==", 1) for name, holds in held.items()])


if __name__ == "__main__":
    main()
