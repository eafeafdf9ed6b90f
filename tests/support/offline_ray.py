"""Starts Ray so that it cannot contact other machines."""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

import pytest

from support.common import need, need_program

ADDRESS = "127.0.0.1:6379"
"""Of the cluster of `start_cluster`, within its network."""
_PATIENCE_S = 900.0
_OCCUPY = f"""
import ray, sys
ray.init("{ADDRESS}")
group = ray.util.placement_group([{{"CPU": 1, "node:__internal_head__": 0.1}}])
assert group.wait({_PATIENCE_S})
print("reserved", flush=True)
sys.stdin.read()
"""
_ROOT = Path(__file__).resolve().parents[2]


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
    need_program("nsenter")
    done = subprocess.run(isolate(["true"], ends_all=True), capture_output=True, text=True, check=False)
    if done.returncode:
        pytest.skip(f"Ray needs a network namespace without a route outside: {done.stderr.strip()}")


@dataclass(frozen=True)
class RayCluster:
    """Two Ray nodes, see `ray_cluster.sh`.

    Attributes:
        folder: has their homes `first` and `second`, and the folder `driver`.
        pid: of the process that has made their namespaces. All their processes descend from it.
        environment: for a driver.
    """

    folder: Path
    pid: int
    environment: Mapping[str, str]

    def enter(self, command: Sequence[str], folder: Path) -> list[str]:
        """A command that runs in the cluster's namespaces, in a working folder."""
        spaces = f"/proc/{self.pid}/ns"
        options = [f"--user={spaces}/user", f"--net={spaces}/net", f"--mount={spaces}/mnt"]
        options += [f"--pid={spaces}/pid_for_children", "--preserve-credentials"]
        return ["nsenter", *options, "env", f"--chdir={folder}", *command]

    def run(self, command: Sequence[str], folder: Path) -> subprocess.CompletedProcess[str]:
        """Run a driver to its end."""
        entered = self.enter(command, folder)
        return subprocess.run(
            entered, env=self.environment, capture_output=True, text=True, check=False, timeout=_PATIENCE_S
        )

    @contextlib.contextmanager
    def occupy_first_node(self) -> Iterator[None]:
        """Context manager: another job has reserved the core of the first node."""
        command, pipe = self.enter([sys.executable, "-c", _OCCUPY], self.folder), subprocess.PIPE
        with subprocess.Popen(command, env=self.environment, stdin=pipe, stdout=pipe, text=True) as process:
            assert process.stdout
            assert "reserved\n" in process.stdout
            yield


@contextlib.contextmanager
def start_cluster(folder: Path, variables: Mapping[str, str] | None = None) -> Iterator[RayCluster]:
    """Context manager: a cluster for several commands. All its processes end with the context, or with this process."""
    environment = {
        **prepare_offline_ray(folder),
        "OMP_NUM_THREADS": "1",
        "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
        **(variables or {}),
    }
    wait = ["sh", "-c", 'echo "token $RAY_AUTH_TOKEN" && cat']
    command = isolate(["sh", str(_ROOT / "tests/support/ray_cluster.sh"), str(folder), *wait], ends_all=True)
    pipe, log = subprocess.PIPE, folder / "cluster.log"
    with (
        log.open("w") as errors,
        subprocess.Popen(
            command, env=environment, cwd=folder, stdin=pipe, stdout=pipe, stderr=errors, text=True
        ) as process,
    ):
        assert process.stdin
        assert process.stdout
        try:
            token = next((line.split()[1] for line in process.stdout if line.startswith("token ")), None)
            assert token, log.read_text()
            del environment["RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER"]
            (temporary := folder / "driver/tmp").mkdir()
            environment |= {"RAY_AUTH_MODE": "token", "RAY_AUTH_TOKEN": token, "TMPDIR": str(temporary)}
            environment |= dict.fromkeys(("NEUROFED_EXAMPLE_CACHE", "NEUROFED_FROZEN_CACHE"), str(temporary.parent))
            yield RayCluster(folder, process.pid, environment)
        finally:
            process.stdin.close()  # `cat` ends, and with it the namespace
            process.wait()
