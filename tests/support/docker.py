"""A federation in real containers, for tests: found or skipped, looked at, and cleaned away."""

from __future__ import annotations

import contextlib
import ctypes
import json
import os
import select
import shutil
import socket
import socketserver
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from neurofed.cluster.containers import connect
from neurofed.cluster.federation import ContainerFederation
from neurofed.errors import EngineError
from neurofed.events.log import read_events
from neurofed.v1.monitor_pb2 import Event
from support.common import need, need_program

ROOT = Path(__file__).resolve().parents[2]
PATIENCE_S = 240.0
"""Only a hang is ever as slow as this."""
_LONGEST_PAUSE_S = 4.0
IMAGES = ("neurofed-server", "neurofed-worker")
CI_NETWORK = Path("/run/netns/neurofed-engine")
BLAS_CHOICE = "OPENBLAS_CORETYPE"
"""Says which kernels OpenBLAS takes, and so the last bits of clips. Without it they are the processor's own, as in a
container."""


def need_engine() -> Any:
    """A client of an engine that has our images; without one the test is skipped, or fails: see `common.need`."""
    need("docker", "docker")
    try:
        client = connect()
        absent = [name for name in IMAGES if not client.images.list(name)]
        if absent:
            client.close()
    except EngineError as error:
        reason = str(error)
    else:
        if not absent:
            return client
        reason = f"needs the images {absent}: deploy/ci/image.sh, or docker compose build"
    required = "docker" in os.environ.get("NEUROFED_REQUIRE", "").split(",")
    (pytest.fail if required else pytest.skip)(reason)


def choose_oldest_compose() -> dict[str, str]:
    """The variables that make `docker compose` the oldest promised version, if deploy/ci/engine.sh has installed it."""
    folder = os.environ.get("NEUROFED_OLDEST_DOCKER_CONFIG", "")
    return {"DOCKER_CONFIG": folder} if folder and Path(folder, "cli-plugins/docker-compose").exists() else {}


def wait_until(holds: Callable[[], bool], what: str, patience_s: float = PATIENCE_S) -> None:
    """Poll until something holds. A look that starts a process in a container is followed by a longer pause."""
    deadline_s = (began_s := time.monotonic()) + patience_s
    while not holds():
        now_s = time.monotonic()
        assert now_s < deadline_s, f"waited in vain for {what}"
        time.sleep(min(0.3 + 2 * (now_s - began_s), _LONGEST_PAUSE_S, deadline_s - now_s))
        began_s = time.monotonic()


@contextlib.contextmanager
def forward_published_port(port: int) -> Iterator[None]:
    """Offer a port on this loopback, if the engine publishes it in the network of deploy/ci/engine.sh.

    A browser cannot run in that network: it aborts its requests whenever a container starts or ends.
    """
    if not CI_NETWORK.exists():
        yield
        return

    class Forwarder(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with CI_NETWORK.open() as network:  # only this thread enters it
                assert ctypes.CDLL(None).setns(network.fileno(), 0) == 0
            with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port)) as inner:
                other = {inner: self.request, self.request: inner}
                while data := (source := select.select(list(other), [], [])[0][0]).recv(1 << 16):
                    other[source].sendall(data)

    class Server(socketserver.ThreadingTCPServer):
        allow_reuse_address = True  # the test before may have forwarded the same port
        daemon_threads = True

    with Server(("127.0.0.1", port), Forwarder) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()


def copy_compose_files(folder: Path) -> Path:
    """Make a folder look like a clone to Compose, without the settings of this one."""
    shutil.copy(ROOT / "compose.yaml", folder)
    shutil.copytree(ROOT / "deploy", folder / "deploy", ignore=shutil.ignore_patterns(".env"))
    return folder


def prometheus_image(engine: Any) -> str:
    """An image of Prometheus: the one of compose.yaml, where the engine has it, else Debian's program in our base."""
    published, made = "prom/prometheus:v3.5.0", "neurofed-prometheus"
    if engine.images.list(published):
        return published
    need_program("prometheus")
    program = shutil.which("prometheus")
    assert program is not None
    recipe = (
        "FROM python:3.11-slim\n"
        "COPY prometheus /usr/local/bin/\n"
        "RUN install -d -o 65534 -g 65534 /prometheus\n"
        'USER 65534:65534\nENTRYPOINT ["prometheus"]\n'
    )
    with tempfile.TemporaryDirectory() as folder:
        shutil.copy(program, Path(folder) / "prometheus")
        (Path(folder) / "Dockerfile").write_text(recipe)
        engine.images.build(path=folder, tag=made, rm=True)
    return made


def asked(prometheus: Any, what: str, query: str = "") -> dict[str, Any]:
    """What Prometheus answers to a question of its API, from within its container."""
    program = (
        "import sys, urllib.parse as p, urllib.request as r\n"
        "query = '?' + p.urlencode({'query': sys.argv[2]}) if sys.argv[2] else ''\n"
        "print(r.urlopen('http://127.0.0.1:9090/api/v1/' + sys.argv[1] + query).read().decode())"
    )
    done = prometheus.exec_run(["python", "-c", program, what, query], demux=True)
    data: dict[str, Any] = json.loads(done.output[0])["data"] if done.exit_code == 0 else {}
    return data


def scraped(prometheus: Any) -> dict[str, list[str]]:
    """How each target of each job is."""
    found: dict[str, list[str]] = {}
    for target in asked(prometheus, "targets").get("activeTargets", ()):
        found.setdefault(target["labels"]["job"], []).append(target["health"])
    return found


class Compose:
    """`docker compose` on a file, as a project of its own."""

    def __init__(self, engine: Any, project: str, folder: Path, file: str = "deploy/compose.yaml") -> None:
        self.engine, self.project, self.folder, self.file = engine, project, folder, file

    def __call__(self, *arguments: str, timeout: float = PATIENCE_S) -> subprocess.CompletedProcess[str]:
        """Run a command of Compose to its end."""
        command = ["docker", "compose", "--file", str(ROOT / self.file), "--project-name", self.project]
        return subprocess.run(
            [*command, *arguments],
            capture_output=True,
            text=True,
            timeout=timeout,
            check=False,
            stdin=subprocess.DEVNULL,
        )

    def cli(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run a command of neurofed inside, as the operator."""
        return self("run", "--rm", "--no-TTY", "cli", *arguments)

    def submit(self, run_id: str, *options: str) -> None:
        """Submit a run."""
        done = self.cli("submit", "--run-id", run_id, "--preset", "tiny", "--seed", "3", *options)
        assert done.returncode == 0, done.stderr

    def read(self, path: str) -> str:
        """A file in the aggregator's /runs; empty while it is not there, or the aggregator is not."""
        container = self.engine.containers.get(f"{self.project}-aggregator-1")
        if container.status != "running":
            return ""
        (volume,) = (Path(mount["Source"]) for mount in container.attrs["Mounts"] if mount["Destination"] == "/runs")
        if os.access(volume, os.R_OK):  # `docker exec` takes a tenth of a CPU second, and tests ask often
            file = volume / Path(path).relative_to("/runs")
            return file.read_text() if file.exists() else ""
        done = container.exec_run(["cat", path], demux=True)
        return (done.output[0] or b"").decode() if done.exit_code == 0 else ""

    def events(self, run_id: str, kind: str) -> list[Event]:
        """The run's events of a kind so far."""
        path = self.folder / "events.jsonl"
        path.write_text(self.read(f"/runs/{run_id}/events.jsonl"))
        return [event for event in read_events(path) if event.WhichOneof("payload") == kind]

    def wait_for(self, run_id: str, kind: str, count: int = 1) -> Event:
        """Wait for the `count`-th event of a kind."""
        wait_until(lambda: len(self.events(run_id, kind)) >= count, f"{count} {kind} of {run_id}")
        return self.events(run_id, kind)[count - 1]

    def report(self, run_id: str) -> dict[str, Any]:
        """The report of a run, once it is on the volume."""
        wait_until(lambda: bool(self.read(f"/runs/{run_id}/report.json")), f"the report of {run_id}")
        report: dict[str, Any] = json.loads(self.read(f"/runs/{run_id}/report.json"))
        return report

    def digests(self, run_id: str) -> list[str]:
        """Each round's global model."""
        return [view["model_sha256"] for view in self.report(run_id)["rounds"]]

    def finish(self, run_id: str) -> None:
        """Wait until the run has ended, and check that it went well."""
        end = self.wait_for(run_id, "run_finished").run_finished
        assert (end.exit_code, end.reason) == (0, ""), end

    def count_updates(self, run_id: str) -> list[int]:
        """The number of updates in each round."""
        return [event.round_aggregated.updates for event in self.events(run_id, "round_aggregated")]

    def wait_for_workers(self, count: int) -> ContainerFederation:
        """The project's containers, once so many workers have joined."""
        federation = ContainerFederation(self.engine, self.project)
        wait_until(lambda: len(list_joined(federation)) == count, f"{count} joined workers")
        return federation


def list_joined(federation: ContainerFederation) -> list[str]:
    """The names of the workers that the aggregator sees."""
    return [row.worker for row in federation.status() if row.worker and row.seen not in ("", "lost")]


@contextlib.contextmanager
def start_project(engine: Any, project: str, folder: Path, workers: int) -> Iterator[Compose]:
    """A project that is up and healthy. Its volumes are removed before and after."""
    compose = Compose(engine, project, folder)
    compose("down", "--volumes", "--remove-orphans")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("NEUROFED_WORKERS", str(workers))
        try:
            up = compose("up", "--detach", "--no-build", "--wait", timeout=600)
            assert up.returncode == 0, up.stderr + compose("logs", "--tail", "5").stdout
            yield compose
        finally:
            Compose(engine, project, folder, "compose.yaml")("down", "--volumes", "--remove-orphans")
