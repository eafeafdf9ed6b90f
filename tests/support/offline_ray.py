"""Keeps Flower's simulation engine, Ray, from contacting other machines."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Sequence
from pathlib import Path

import pytest

from support.common import need, need_program


def prepare_offline_ray(home: Path) -> dict[str, str]:
    """The environment for a process that starts Ray, with `home` as its home folder.

    Without a description of its cluster there, Ray asks the metadata services of clouds, also with usage statistics
    off. Without clusters, it listens on the loopback address.
    """
    home.mkdir(parents=True, exist_ok=True)
    (home / "ray_bootstrap_config.yaml").write_text("provider: {type: local}")
    return {
        "XDG_CACHE_HOME": str(Path.home() / ".cache"),  # the kernels are not compiled again
        **os.environ,
        "HOME": str(home),
        "FLWR_HOME": str(home / "flwr"),
        "FLWR_TELEMETRY_ENABLED": "0",
        "RAY_USAGE_STATS_ENABLED": "0",
        "RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER": "0",
    }


def isolate(command: Sequence[str], *, ends_all: bool = False) -> list[str]:
    """A command in a network namespace that has only loopback. Ray looks for its own address by way of a public one.

    With `ends_all`, each process that the command has started ends with it.
    """
    processes = ["--pid", "--fork", "--kill-child", "--mount-proc"] if ends_all else []
    return [
        "unshare",
        "--map-root-user",
        "--net",
        *processes,
        "sh",
        "-c",
        'ip link set lo up && exec "$@"',
        "sh",
        *command,
    ]


def need_isolated_ray() -> None:
    """Skip the test unless Ray is installed, and `isolate` works."""
    need("ray", "simulation")
    need_program("unshare")
    done = subprocess.run(isolate(["true"], ends_all=True), capture_output=True, text=True, check=False)
    if done.returncode:
        pytest.skip(f"Ray needs a network namespace without a route outside: {done.stderr.strip()}")
