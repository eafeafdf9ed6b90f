"""Five workers in default Compose through ten lifetimes of short certificates: manual steps and failed predictions.

The workers train a model and get certificates of one minute. From then on nobody touches them, and each is asked for a
prediction once a second, over TLS. A worker needs a manual step if it was restarted, or takes no part in a run
afterwards. The aggregator's certificate has its default lifetime. The images must be built, on the engine that
DOCKER_HOST names.

PYTHONPATH=tests python -m drills.board.certificates [--quick] [--json FILE]
"""

from __future__ import annotations

import io
import json
import os
import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from PIL import Image
from support import prediction_caller
from support.results import Row, finish, must, parse_arguments
from support.testbed.processes import free_port

from neurofed.cluster.containers import connect
from neurofed.errors import EngineError

_ROOT = Path(__file__).parents[3]
_PROJECT, _PORT = "neurofed-certificates", 8070
_PATIENCE_S = 600.0


class _ComposeProject:
    """The clone's compose.yaml, with workers that answer predictions and have private data in `folder`."""

    def __init__(self, folder: Path, workers: int) -> None:
        self.names = [f"worker-{number}" for number in range(1, workers + 1)]
        self.containers = [f"{_PROJECT}-{name}" for name in self.names]
        self._environment = os.environ | {
            "NEUROFED_WORKERS": str(workers),
            "NEUROFED_WORKER_DATA": str(folder),
            "NEUROFED_WORKER_SERVE": f"0.0.0.0:{_PORT}",
            "NEUROFED_PAGE": f"127.0.0.1:{free_port()}",
        }

    def run(self, *words: str, stdin: str = "") -> str:
        """Run a command of Compose, and return its output."""
        command = ["docker", "compose", "--file", str(_ROOT / "compose.yaml"), "--project-name", _PROJECT, *words]
        done = subprocess.run(command, input=stdin, capture_output=True, text=True, env=self._environment, check=False)
        if done.returncode:
            raise RuntimeError(f"docker compose {words[0]} ended with {done.returncode}: {done.stderr[-1000:]}")
        return done.stdout

    def train(self, run_id: str) -> set[str]:
        """Train one round, and return the names of the workers that took part."""
        task = ("--workload", "image-classification", "--preset", "tiny", "--data", "own", "--rounds", "1")
        cli = ("run", "--rm", "--no-TTY", "cli")
        self.run(*cli, "submit", *task, "--workers", str(len(self.names)), "--run-id", run_id)
        lines = self.run(*cli, "monitor", run_id, "--json").splitlines()
        events = [json.loads(line) for line in lines if line.startswith("{")]
        return {event["result_received"]["worker"] for event in events if "result_received" in event}

    def predict(self, seconds: float) -> list[Row]:
        """Ask each worker for predictions, from the aggregator's container."""
        arguments = (str(seconds), _encode_image("red").hex(), *(f"{name}:{_PORT}" for name in self.containers))
        program = Path(prediction_caller.__file__).read_text()
        rows: list[Row] = json.loads(self.run("exec", "-T", "aggregator", "python", "-", *arguments, stdin=program))
        return rows


def _encode_image(colour: str, side: int = 24) -> bytes:
    file = io.BytesIO()
    Image.new("RGB", (side, side), colour).save(file, "PNG")
    return file.getvalue()


def _write_data(folder: Path, names: list[str]) -> None:
    for name in names:
        for colour in ("red", "blue"):
            (folder / name / colour).mkdir(parents=True)
            for number in range(10):
                (folder / name / colour / f"{number}.png").write_bytes(_encode_image(colour, 24 + number))
    folder.chmod(0o755)


def _wait(holds: Callable[[], bool], what: str) -> None:
    deadline_s = time.monotonic() + _PATIENCE_S
    while not holds():
        if time.monotonic() > deadline_s:
            raise TimeoutError(f"waited {_PATIENCE_S:g} s for {what}")
        time.sleep(1)


def measure_lifetimes(engine: Any, workers: int, lifetimes: int, lifetime_s: float) -> list[Row]:
    """One row for each worker."""
    with tempfile.TemporaryDirectory() as folder:
        project = _ComposeProject(Path(folder), workers)
        _write_data(Path(folder), project.names)
        project.run("down", "--volumes")
        try:
            project.run("up", "--detach", "--no-build", "--wait")
            project.train("before")
            _wait(lambda: not any(row["failed"] for row in project.predict(0)), "the first predictions")
            shorten = ("issue", "worker", *project.names, "--renew", "--days", str(lifetime_s / 86400))
            project.run("run", "--rm", "--no-TTY", "provision", "provision", *shorten)
            print(f"asking for predictions for {lifetimes * lifetime_s:g} s", flush=True)
            rows = project.predict(lifetimes * lifetime_s)
            trained = project.train("after")
            for name, container, row in zip(project.names, project.containers, rows, strict=True):
                restarts = engine.containers.get(container).attrs["RestartCount"]
                row |= {"worker": name, "lifetime_s": lifetime_s, "manual_steps": int(restarts or name not in trained)}
            return rows
        finally:
            project.run("down", "--volumes")


def main() -> None:
    """Run the drill."""
    options = parse_arguments(__doc__)
    workers, lifetimes, lifetime_s = (1, 1, 30.0) if options.quick else (5, 10, 60.0)
    try:
        rows = measure_lifetimes(connect(), workers, lifetimes, lifetime_s)
    except EngineError as error:
        print(f"nothing is measured: {error}")
        rows = []

    def total(key: str) -> float | None:
        return sum(row[key] for row in rows) if rows else None

    musts = [
        must(f"Compose, workers: {workers}, lifetimes: {lifetimes}; manual steps", total("manual_steps"), "==", 0),
        must("failed predictions meanwhile", total("failed"), "==", 0),
    ]
    finish("board.certificates", options, [], rows, musts, ("grpcio", "cryptography"))


if __name__ == "__main__":
    main()
