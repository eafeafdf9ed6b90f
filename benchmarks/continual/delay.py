"""Wall time of a prediction on a worker that trains, and on the same worker while its run is paused.

The worker has one core, the hardest case. Both states take turns, so that other work on the machine affects both.
"""

from __future__ import annotations

import contextlib
import os
import re
import time
import urllib.request
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

import numpy as np
from support.datasets import write_digits
from support.results import Row, must
from support.testbed.processes import ChildProcess, Fleet

from benchmarks.continual.boards import start_board
from neurofed.api.options import run_spec
from neurofed.client import AggregatorClient
from neurofed.link import channels
from neurofed.v1.predict_pb2 import PredictRequest
from neurofed.v1.predict_pb2_grpc import PredictServiceStub

PredictionClients = Mapping[str, Callable[[], object]]
_MAX_REQUEST_GAP_S = 0.08
"""Longest random pause between two requests."""


@contextlib.contextmanager
def _prediction_clients(worker: ChildProcess, content: bytes) -> Iterator[PredictionClients]:
    ((url, address),) = re.findall(r"predictions at (\S+) and over gRPC at (\S+)", worker.log.read_text())

    def over_http() -> object:
        with urllib.request.urlopen(url, content) as answer:  # noqa: S310
            return answer.read()

    with channels.channel(address) as channel:
        stub = PredictServiceStub(channel)
        yield {"HTTP": over_http, "gRPC": lambda: stub.Predict(PredictRequest(content=content))}


def _measure_rows(
    fleet: Fleet, client: AggregatorClient, ways: PredictionClients, seed: int, quick: bool
) -> Iterator[Row]:
    name, rng, times = f"run-{seed}", np.random.default_rng(seed), defaultdict(list)
    client.submit(
        run_spec(
            "image-classification", preset="small", data="camera", workers=1, rounds=1000, seed=seed, local_steps=40
        ),
        name,
    )
    fleet.wait_for(name, "checkpoint_written")
    client.choose_model(name)  # so that each round replaces the board's model
    for state in ("training", "idle") * (1 if quick else 2):
        kind = "run_paused" if state == "idle" else "task_progress"
        seen = fleet.count(name, kind)
        (client.pause if state == "idle" else client.resume)(name)
        fleet.wait_for(name, kind, seen + 1)
        for way in [*ways] * (10 if quick else 60):
            time.sleep(rng.uniform(0, _MAX_REQUEST_GAP_S))
            began_s = time.perf_counter()
            ways[way]()
            times[way, state].append(1e3 * (time.perf_counter() - began_s))
    client.stop(name)
    rounds = fleet.count(name, "checkpoint_written")
    for way in ways:
        found = {f"{s}_p{p}_ms": float(np.percentile(times[way, s], p)) for s in ("idle", "training") for p in (50, 95)}
        yield {
            "way": way,
            "seed": seed,
            "rounds_trained": rounds,
            **found,
            "ratio": found["training_p95_ms"] / found["idle_p95_ms"],
        }


def measure(folder: Path, seeds: Sequence[int], quick: bool) -> tuple[list[Row], list[Row]]:
    """Rows and targets."""
    picture = min(write_digits(folder / "parts" / "worker-0").rglob("*.png"))
    with Fleet(folder, 0) as fleet, AggregatorClient(fleet.address) as client:
        cores = os.sched_getaffinity(0)
        os.sched_setaffinity(0, {max(cores)})  # the worker inherits it
        fleet.workers.append(worker := start_board(fleet, 0))
        os.sched_setaffinity(0, cores)
        fleet.wait_until(lambda: worker.has_said("joined the aggregator"), "the worker")
        with _prediction_clients(worker, picture.read_bytes()) as ways:
            rows = [row for seed in seeds for row in _measure_rows(fleet, client, ways, seed, quick)]
    worst = max(row["ratio"] for row in rows)
    return rows, [must("delay at the 95th percentile, training over idle, worst case", worst, "<=", 3.0)]
