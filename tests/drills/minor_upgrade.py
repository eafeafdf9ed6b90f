"""Upgrades the aggregator of an installed board of 0.9, and then that board with one invitation.

The board is a container with systemd, where the installer of 0.9 has set up a worker that serves the model of a
continual run. Needs root, a clone with its history, and an engine of `deploy/ci/engine.sh` with the wheels of
`deploy/ci/image.sh`. It takes some minutes, with `--quick` too.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from PIL import Image
from sklearn.datasets import load_digits
from support.releases import COMMITS
from support.results import finish, must, parse_arguments

from drills.upgrade import ENGINE_FOLDER, NEUROFED, ROOT, UNIT, Board, find_dependencies, wait_until
from neurofed.cluster.containers import connect
from neurofed.storage.run_folder import EVENTS_FILE
from neurofed.transport.peer_version import is_compatible

_OLD = "0.9.0"
_NAME = "neurofed-minor-upgrade"
_HOST = f"{_NAME}-aggregator"
_OPERATOR = ("--address", f"{_HOST}:9050", "--tls-dir", "/srv/pki/operator")
_SERVER = ("server", "--listen", "0.0.0.0:9050", "--tls-dir", "pki/server", "--enrol-dir", "pki/ca")
_INTERVAL_S = 20
_RUN = ("--workload=image-classification", "--preset=tiny", "--data=own", "--workers=1", f"--every-s={_INTERVAL_S}")
_PATIENCE_S = 1200


def _prepare(folder: Path) -> None:
    """Write the board's images, the installer of 0.9, and a wheel of each version. The wheels need no kernels."""
    digits = load_digits(n_class=2)
    for number in range(40):
        file = folder / "digits" / str(digits.target[number]) / f"{number}.png"
        file.parent.mkdir(parents=True, exist_ok=True)
        Image.fromarray((digits.images[number] * 15).astype("uint8")).save(file)
    (source := folder / "source").mkdir()
    archive = subprocess.check_output(["git", "-C", ROOT, "archive", COMMITS[_OLD]])
    subprocess.run(["tar", "-x", "-C", source], input=archive, check=True)
    for name, checkout in (("old", source), ("new", ROOT)):
        command = [sys.executable, "-m", "pip", "wheel", "-q", "--no-deps", "--no-build-isolation", "-w"]
        subprocess.run([*command, folder / name, checkout], env=os.environ | {"CC": "false"}, check=True)


@contextmanager
def _start_old_fleet(engine: Any) -> Iterator[tuple[Board, Board]]:
    """An aggregator of 0.9, and a board of 0.9 that has joined it. The aggregator copies the board's packages."""
    engine.api.timeout = _PATIENCE_S  # an installation says nothing for minutes
    subprocess.run([ROOT / "deploy/ci/board.sh"], check=True, stdin=subprocess.DEVNULL)
    with tempfile.TemporaryDirectory(dir=ENGINE_FOLDER) as name, ExitStack() as stack:
        folder = Path(name)
        folder.chmod(0o755)  # the worker has a user of its own
        _prepare(folder)
        provision = [sys.executable, "-m", "neurofed", "provision"]
        for arguments in (("init", "../pki", "--host", _HOST), ("token", "../pki", "board-1")):
            subprocess.run([*provision, *arguments], cwd=folder / "source", check=True, stdout=subprocess.DEVNULL)
        stack.callback(engine.networks.create(_NAME).remove)

        def start(host: str) -> Board:
            board = Board(
                engine, host, {"/given": folder, "/wheels": find_dependencies()}, _NAME, installed=folder / host
            )
            stack.callback(board.container.remove, force=True, v=True)
            board.wait_for_systemd()
            board.use_mirror()
            return board

        (folder / _NAME).mkdir()
        board = start(_NAME)
        board("sh", "-c", "mkdir /release && ln -s /wheels/* /given/old/* /given/source/deploy/edge/* /release")
        own = ("--token", "/given/pki/board-1.token", "--data", "own=/given/digits", "--serve", "8070")
        board("sh", "/release/install.sh", f"{_HOST}:9050", *own)
        subprocess.run(["cp", "-al", folder / _NAME, folder / _HOST], check=True)
        aggregator = start(_HOST)
        aggregator("cp", "-r", "/given/pki", "/srv/")
        aggregator.start("aggregator", *_SERVER)
        wait_until(lambda: _read_board(aggregator).get("condition") == "idle", "the board")
        yield aggregator, board


def _upgrade_aggregator(aggregator: Board) -> None:
    aggregator("systemctl", "stop", "aggregator")
    aggregator("sh", "-c", "/opt/neurofed/a/bin/python -m pip install --quiet --pre /given/new/*.whl")
    aggregator.start("upgraded", *_SERVER)
    while not _read_board(aggregator):
        if aggregator.try_command("systemctl", "is-failed", "upgraded")[0] == 0:
            raise RuntimeError(f"the upgraded aggregator has failed: {aggregator('journalctl', '--unit', 'upgraded')}")


def _read_board(aggregator: Board) -> dict[str, Any]:
    """The board's row in the list of workers; empty while there is none."""
    _, output = aggregator.try_command("sh", "-c", f"{NEUROFED} workers {' '.join(_OPERATOR)} --json 2>/dev/null")
    return next(iter(json.loads(output or "[]")), {})


def _count_events(aggregator: Board, kind: str) -> int:
    return aggregator.try_command("cat", f"/srv/runs/r/{EVENTS_FILE}")[1].count(f'"{kind}"')


def _predicts(board: Board) -> bool:
    request = ("wget", "-qO-", "--post-file=/given/digits/0/0.png", "http://127.0.0.1:8070/predict")
    return '"classes"' in board.try_command(*request)[1]


def minor_upgrade_drill(engine: Any) -> dict[str, bool]:
    """Returns whether each promise has held."""
    with _start_old_fleet(engine) as (aggregator, board):
        aggregator(NEUROFED, "submit", *_OPERATOR, *_RUN, "--run-id=r")
        wait_until(lambda: _count_events(aggregator, "run_paused") > 0 and _predicts(board), "the board's model")
        old_version, process = _read_board(aggregator)["version"], board.unit("MainPID")

        _upgrade_aggregator(aggregator)
        wait_until(lambda: board.unit("StatusText").startswith("refused by"), "the refusal")
        rounds = _count_events(aggregator, "round_aggregated")
        time.sleep(2 * _INTERVAL_S)
        listed = aggregator(NEUROFED, "workers", *_OPERATOR)
        print(listed, file=sys.stderr)
        held = {
            "the board had 0.9": old_version == _OLD,
            "the board's log has the remedy": "invite --upgrade" in board("journalctl", "--unit", UNIT),
            "the board is listed as refused": _read_board(aggregator)["condition"] == "refused",
            "the list has its version and the remedy": f"has neurofed {_OLD}" in listed
            and "invite --upgrade" in listed,
            "the list has the end of its certificate": "Its certificate is not renewed" in listed,
            "the refused process predicts": _predicts(board) and board.unit("MainPID") == process,
            "the run says that it waits": "refused workers are upgraded" in aggregator(NEUROFED, "runs", *_OPERATOR),
            "the run has no further round": _count_events(aggregator, "round_aggregated") == rounds,
        }

        invitation = aggregator("sh", "-c", f"{NEUROFED} invite --upgrade {' '.join(_OPERATOR)} --json")
        print(board("sh", "-c", json.loads(invitation)["line"]), file=sys.stderr)
        wait_until(lambda: _count_events(aggregator, "round_aggregated") > rounds, "a round of the upgraded board")
        return held | {
            "one invitation gives the aggregator's version": is_compatible(_read_board(aggregator)["version"]),
            "the board trains in the run of 0.9": _count_events(aggregator, "round_aggregated") > rounds,
            "the upgraded board predicts": _predicts(board),
        }


def main() -> None:
    """Run the drill."""
    chosen = parse_arguments(__doc__)
    held = minor_upgrade_drill(connect())
    finish("minor_upgrade", chosen, [], [], [must(name, int(holds), "==", 1) for name, holds in held.items()])


if __name__ == "__main__":
    main()
