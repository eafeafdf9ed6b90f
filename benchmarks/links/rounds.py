"""Rounds of pure transfers with NeuroFed: a real aggregator, and real clients that send back the model."""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from support.testbed import plugin
from support.testbed.processes import ChildProcess, Fleet

_WORKERS_MODULE = "echo_workers"
_WORKERS_SCRIPT = """
import asyncio, sys
from neurofed.link import channels
from support.testbed import crowd
from support.testbed.crowd import FleetClient, WorkerIdentity, echo  # each version's own, wherever it has them

async def serve():
    channels.OPTIONS += (("grpc.use_local_subchannel_pool", 1),)  # else workers with one address share a connection
    identities = (WorkerIdentity(f"worker-{number}", "none", 1, ()) for number in range(len(sys.argv)))
    options = {"heartbeat": crowd.create_heartbeat} if hasattr(crowd, "create_heartbeat") else {}
    await asyncio.gather(*(FleetClient(address, next(identities), echo, **options).serve() for address in sys.argv[1:]))

asyncio.run(serve())
"""
"""It is text, because it also runs with the code of an earlier version."""
_SUBMIT_SCRIPT = """
import sys
from neurofed.client import AggregatorClient
from support.testbed.processes import stub_run

address, run_id, workers, rounds, size_bytes = sys.argv[1:]
with AggregatorClient(address) as client:
    client.submit(stub_run(int(workers), int(rounds), model_bytes=int(size_bytes)), run_id)
"""
"""An aggregator takes runs only from its own version."""


class RoundTimes(NamedTuple):
    """The seconds from the start of a round to its last result, and the longest download and upload in it."""

    round_s: float
    download_s: float
    upload_s: float


@dataclass(slots=True)
class EchoFleet:
    """An aggregator, and the environment of its workers."""

    fleet: Fleet
    environment: dict[str, str]
    workers: int = 0
    runs: int = 0

    @contextlib.contextmanager
    def join(self, addresses: Sequence[str]) -> Iterator[None]:
        """One process with a worker for each address."""
        (self.fleet.folder / "plugin" / f"{_WORKERS_MODULE}.py").write_text(_WORKERS_SCRIPT)
        process = ChildProcess([_WORKERS_MODULE, *addresses], self.fleet.folder / "workers.log", self.environment)
        self.workers = len(addresses)
        try:
            yield
        finally:
            process.kill()

    def time_rounds(self, size_bytes: int, rounds: int = 1) -> list[RoundTimes]:
        """A run with a model of this size. Version 0.8 measures no downloads and uploads, so they are NaN there."""
        self.runs += 1
        run_id = f"run-{self.runs}"
        arguments = map(str, (self.fleet.address, run_id, self.workers, rounds, size_bytes))
        subprocess.run([sys.executable, "-c", _SUBMIT_SCRIPT, *arguments], env=self.environment, check=True)
        if not self.fleet.finish(run_id):
            raise RuntimeError(f"the run has failed: {self.fleet.aggregator.last_words()}")
        found = []
        for start in self.fleet.events(run_id, "round_started"):
            results = [
                e for e in self.fleet.events(run_id, "result_received") if e.body["round"] == start.body["round"]
            ]
            seconds = [result.body.get("seconds", {}) for result in results]
            longest_s = (max(one.get(name, float("nan")) for one in seconds) for name in ("download_s", "upload_s"))
            found.append(RoundTimes(results[-1].time_s - start.time_s, *longest_s))
        return found


@contextlib.contextmanager
def start_aggregator(folder: Path, source: Path | None = None) -> Iterator[EchoFleet]:
    """An aggregator of this checkout, or of the code in `source`."""
    environment = plugin.environment(folder / "plugin")
    if source:
        paths = (source, source / "tests", folder / "plugin")
        environment |= {"PYTHONPATH": os.pathsep.join(map(str, paths)), "PYTHONSAFEPATH": "1"}
    with Fleet(folder, 0, linked=False, environment=environment) as fleet:
        yield EchoFleet(fleet, environment)
