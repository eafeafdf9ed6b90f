"""Starts and ends the processes of Flower's own engines."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path

_BIN = Path(sys.executable).parent


class FlowerError(Exception):
    """Flower did not do something in time."""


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
