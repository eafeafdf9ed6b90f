"""The prediction port: the share of requests that eight parallel callers get answered, also beside four slow uploads.

A worker with the preset `tiny` gets generated JPEG files of 640 x 480 pixels. The callers neither pause nor retry. A
slow upload sends ten bytes a second.

PYTHONPATH=tests python -m drills.board.port [--quick] [--json FILE]
"""

from __future__ import annotations

import contextlib
import io
import os
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from http import HTTPStatus
from http.client import HTTPConnection
from pathlib import Path

import numpy as np
from PIL import Image
from support.results import Row, finish, must, parse_arguments
from support.testbed.processes import ChildProcess, free_port

from neurofed.client import AggregatorClient
from neurofed.events.summary import is_over
from neurofed.local_fleet import LocalFleet
from neurofed.options.spec import default_spec

_CALLERS, _SLOW_UPLOADS = 8, 4
_TIMEOUT_S = 300


def make_jpeg(seed: int) -> bytes:
    """A smooth random image."""
    pixels, file = np.random.default_rng(seed).integers(256, size=(24, 32, 3), dtype=np.uint8), io.BytesIO()
    Image.fromarray(pixels).resize((640, 480)).save(file, "JPEG")
    return file.getvalue()


def is_answered(port: int, content: bytes) -> bool:
    """Whether one request gets a prediction."""
    with contextlib.closing(HTTPConnection("127.0.0.1", port, timeout=_TIMEOUT_S)) as connection:
        try:
            connection.request("POST", "/predict", content)
            response = connection.getresponse()
            return b"classes" in response.read() and response.status == HTTPStatus.OK
        except OSError:
            return False


def measure_callers(worker: ChildProcess, port: int, content: bytes, requests: int, slow_uploads: int) -> Row:
    """The share that is answered, and the worker's CPU time."""
    began_s = _read_cpu_s(worker)
    slow = [HTTPConnection("127.0.0.1", port, timeout=_TIMEOUT_S) for _ in range(slow_uploads)]
    for connection in slow:
        connection.request("POST", "/predict", headers={"Content-Length": str(len(content))})
    time.sleep(0.5)
    with ThreadPoolExecutor(_CALLERS) as callers:
        calls = [callers.submit(is_answered, port, content) for _ in range(requests)]
        while wait(calls, timeout=0.1).not_done:
            for connection in slow:
                connection.send(b"x")
    for connection in slow:
        connection.close()
    time.sleep(0.5)
    answered = sum(call.result() for call in calls)
    return {"answered_percent": 100 * answered / requests, "cpu_s": _read_cpu_s(worker) - began_s}


@contextlib.contextmanager
def run_worker(folder: Path) -> Iterator[tuple[ChildProcess, int]]:
    """Context manager: a worker that has a trained model, and its port."""
    for number in range(20):
        (class_folder := folder / "data" / f"class-{number % 2}").mkdir(parents=True, exist_ok=True)
        (class_folder / f"{number}.jpg").write_bytes(make_jpeg(number))
    run = default_spec()
    run.workload, run.preset, run.data = "image-classification", "tiny", "camera"
    run.workers, run.rounds = 1, 2
    with LocalFleet("127.0.0.1:0", folder / "runs", folder / "logs", ()) as fleet, contextlib.ExitStack() as ending:
        port = free_port()
        command = ["neurofed", "worker", "join", fleet.address, "--name", "board", "--serve", str(port)]
        own = ["--data", f"camera={folder / 'data'}", "--state-dir", str(folder / "board"), "--threads", "1"]
        worker = ChildProcess([*command, *own], folder / "board.log", dict(os.environ))
        ending.callback(worker.kill)
        with AggregatorClient(fleet.address) as client:
            client.submit(run)
            deadline_s = time.monotonic() + _TIMEOUT_S
            while not all(is_over(entry.state) for entry in client.runs()) and time.monotonic() < deadline_s:
                time.sleep(0.5)
        if not is_answered(port, make_jpeg(0)):
            raise RuntimeError(f"the worker does not predict: {worker.last_words()}")
        yield worker, port


def _read_cpu_s(worker: ChildProcess) -> float:
    fields = Path(f"/proc/{worker.pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def main() -> None:
    """Run the drill."""
    given = parse_arguments(__doc__)
    seeds, requests = ((0,), 40) if given.quick else ((0, 1, 2), 200)
    with tempfile.TemporaryDirectory() as folder, run_worker(Path(folder)) as (worker, port):
        rows = [
            {"variant": f"ours, {slow} slow uploads", "seed": seed}
            | measure_callers(worker, port, make_jpeg(seed), requests, slow)
            for seed in seeds
            for slow in (0, _SLOW_UPLOADS)
        ]
    answered = min(row["answered_percent"] for row in rows)
    target = must("eight parallel callers beside four slow uploads, answered, %", answered, ">=", 100)
    finish("board.port", given, seeds, rows, [target], ("starlette", "uvicorn"))


if __name__ == "__main__":
    main()
