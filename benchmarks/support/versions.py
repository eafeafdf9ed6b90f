"""Times whole runs with the code of this checkout, or with that of an earlier commit."""

from __future__ import annotations

import os
import resource
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import neurofed

ROOT = Path(__file__).parents[2]


def unpack_commit(commit: str, work: Path) -> Path:
    """The files of a commit, in a folder of `work`."""
    if not (folder := work / commit).exists():
        archive = subprocess.check_output(["git", "-C", ROOT, "archive", commit])
        folder.mkdir()
        subprocess.run(["tar", "-x", "-C", folder], input=archive, check=True)
    return folder


def unpack_release(commit: str, work: Path) -> Path:
    """The files of a commit, in a folder of `work`, with its own PyAV: up to version 0.6, today's opens no video."""
    if not (folder := work / commit).exists():
        unpack_commit(commit, work)
        install = [sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", "--target", str(folder)]
        subprocess.run([*install, "--constraint", str(folder / "constraints.txt"), "av"], check=True)
    return folder


def empty_caches(folder: Path) -> dict[str, str]:
    """An environment whose caches and state are in a new folder."""
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir()
    return os.environ | dict.fromkeys(
        ("NEUROFED_EXAMPLE_CACHE", "NEUROFED_FROZEN_CACHE", "XDG_STATE_HOME"), str(folder)
    )


def time_run(source: Path, options: Sequence[str], folder: Path) -> tuple[neurofed.Run, float]:
    """`neurofed run` with the code in `source`, in a new folder with empty caches. Returns it, and its CPU seconds."""
    environment = empty_caches(folder) | {"PYTHONPATH": str(source)}
    command = [sys.executable, "-m", "neurofed", "run", *options, "--run-id=timed"]
    cpu_s = time_command(command, cwd=folder, env=environment)
    return neurofed.open_run(folder / "runs/timed"), cpu_s


def time_command(command: Sequence[Any], **options: Any) -> float:
    """The CPU seconds of a command and its children. The options are those of `subprocess.run`."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run(command, stdout=subprocess.DEVNULL, check=True, **options)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
