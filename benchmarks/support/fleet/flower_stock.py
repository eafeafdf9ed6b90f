"""Runs unmodified Flower on the loopback interface: a SuperLink, SuperNodes, and an app that only sends a model."""

from __future__ import annotations

import contextlib
import itertools
import os
import shutil
import signal
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path

from benchmarks.support.fleet.processes import free_port

_APP = Path(__file__).with_name("flower_app")
_BIN = Path(sys.executable).parent
_PYPROJECT = """\
[project]
name = "move"
version = "1.0.0"
license = "Apache-2.0"
[tool.flwr.app]
publisher = "neurofed"
fab-format-version = 0
[tool.flwr.app.components]
serverapp = "flower_app.server_app:app"
clientapp = "flower_app.client_app:app"
[tool.flwr.app.config]
out = ""
nodes = 1
rounds = 1
model-bytes = 4
"""


class FlowerError(Exception):
    """Flower did not do something in time."""


def round_times_s(folder: Path, nodes: int, model_bytes: int, rounds: int, patience_s: float) -> list[float]:
    """Durations of the rounds of a run on a new federation. The time before the first round begins does not count.

    Args:
        folder: an empty folder for logs and state.
        nodes: number of SuperNodes.
        model_bytes: number of bytes sent to each node and back.
        rounds: number of rounds. The first one has empty caches, so it is left out unless it is the only one.
        patience_s: how long to wait for the start, and for each round.

    Raises:
        FlowerError: if the run does not finish.
    """
    environment = {
        **os.environ,
        "FLWR_TELEMETRY_ENABLED": "0",
        "FLWR_DISABLE_UPDATE_CHECK": "1",
        "PATH": f"{_BIN}{os.pathsep}{os.environ['PATH']}",
        "OMP_NUM_THREADS": "1",
    }
    port = free_port()
    app, out = folder / "app", folder / "rounds.txt"
    shutil.copytree(_APP, app / _APP.name, ignore=shutil.ignore_patterns("__pycache__"))
    (app / "pyproject.toml").write_text(_PYPROJECT)
    cli = folder / "cli"
    cli.mkdir()
    link = f'[superlink]\ndefault = "bench"\n[superlink.bench]\naddress = "127.0.0.1:{port}"\ninsecure = true\n'
    (cli / "config.toml").write_text(link)
    with flower_processes(folder, environment) as start:
        start("superlink", "flower-superlink", "--insecure", "--disable-runtime-dependency-installation",
              "--host", "127.0.0.1", "--port", str(port))  # fmt: skip
        wait_until(lambda: is_answering(port), patience_s, "the SuperLink")
        for index in range(nodes):
            start(f"node-{index}", "flower-supernode", "--insecure", "--superlink", f"127.0.0.1:{port}",
                  "--host", "127.0.0.1", "--port", str(free_port()))  # fmt: skip
        logs = [folder / f"node-{index}.log" for index in range(nodes)]
        wait_until(lambda: all("SuperNode ID" in log.read_text() for log in logs), patience_s, "the SuperNodes")
        config = f'out="{out}" nodes={nodes} rounds={rounds} model-bytes={model_bytes}'
        command = [str(_BIN / "flwr"), "run", str(app), "bench", "--run-config", config]
        done = subprocess.run(
            command, env={**environment, "FLWR_HOME": str(cli)}, capture_output=True, text=True, check=False
        )
        if done.returncode:
            raise FlowerError(f"flwr run failed: {done.stdout[-500:]}{done.stderr[-500:]}")
        wait_until(lambda: len(_round_end_times(out)) > rounds, patience_s * (rounds + 1), f"{rounds} rounds")
    ends = _round_end_times(out)
    times = [after - before for before, after in itertools.pairwise(ends)]
    return times[1:] or times


def _round_end_times(out: Path) -> list[float]:
    """Times at which the initial model was evaluated and each round ended."""
    return [float(line.split()[1]) for line in out.read_text().splitlines()] if out.exists() else []


def is_answering(port: int) -> bool:
    """Whether a SuperLink without TLS answers on a port."""
    try:
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/health", timeout=1):
            return True
    except (OSError, urllib.error.URLError):
        return False


def wait_until(holds: Callable[[], bool], patience_s: float, what: str) -> None:
    """Wait until a condition holds.

    Raises:
        FlowerError: if it does not hold in time.
    """
    deadline = time.monotonic() + patience_s
    while not holds():
        if time.monotonic() > deadline:
            raise FlowerError(f"waited {patience_s:g} s for {what}, but it did not happen")
        time.sleep(0.05)


@contextlib.contextmanager
def flower_processes(folder: Path, environment: dict[str, str]) -> Iterator[Callable[..., None]]:
    """Give a function that starts processes with a home below `folder`. At the end, all of them are killed."""
    started: list[subprocess.Popen[bytes]] = []

    def start(name: str, program: str, *arguments: str) -> None:
        home = folder / f"home-{name}"
        home.mkdir()
        with (folder / f"{name}.log").open("wb") as log:
            started.append(
                subprocess.Popen(
                    [str(_BIN / program), *arguments],
                    env={**environment, "FLWR_HOME": str(home), "NEUROFED_FROZEN_CACHE": str(home)},
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=subprocess.STDOUT,
                    cwd=folder,
                )
            )

    try:
        yield start
    finally:
        mark = f"FLWR_HOME={folder}{os.sep}home-".encode()
        while pids := _with_environment(mark):  # processes may start others while they are killed
            for pid in pids:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            for process in started:
                process.wait()
            time.sleep(0.1)


def _with_environment(mark: bytes) -> list[int]:
    """Processes with this text in their environment. Flower's processes and their children inherit it."""
    found = []
    for entry in Path("/proc").iterdir():
        if entry.name.isdecimal() and int(entry.name) != os.getpid():
            with contextlib.suppress(OSError):
                if mark in (entry / "environ").read_bytes():
                    found.append(int(entry.name))
    return found
