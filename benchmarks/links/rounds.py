"""Rounds of pure transfers with NeuroFed: a real aggregator, and real clients that send back the model."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from support.testbed import plugin
from support.testbed.processes import ChildProcess, Fleet, stub_run

from benchmarks.links import echo_workers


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
        log = self.fleet.folder / "workers.log"
        process = ChildProcess([echo_workers.__name__, *addresses], log, self.environment)
        self.workers = len(addresses)
        try:
            yield
        finally:
            process.kill()

    def time_rounds(self, size_bytes: int, rounds: int = 1) -> list[RoundTimes]:
        """A run with a model of this size."""
        self.runs += 1
        run_id = f"run-{self.runs}"
        self.fleet.submit(run_id, stub_run(self.workers, rounds, model_bytes=size_bytes))
        if not self.fleet.finish(run_id):
            raise RuntimeError(f"the run has failed: {self.fleet.aggregator.last_words()}")
        found = []
        for start in self.fleet.events(run_id, "round_started"):
            results = [
                e for e in self.fleet.events(run_id, "result_received") if e.body["round"] == start.body["round"]
            ]
            seconds = [result.body["seconds"] for result in results]
            longest_s = (max(one.get(name, 0.0) for one in seconds) for name in ("download_s", "upload_s"))
            found.append(RoundTimes(results[-1].time_s - start.time_s, *longest_s))
        return found


@contextlib.contextmanager
def start_aggregator(folder: Path) -> Iterator[EchoFleet]:
    """An aggregator without workers."""
    environment = plugin.environment(folder / "plugin")
    with Fleet(folder, 0, linked=False, environment=environment) as fleet:
        yield EchoFleet(fleet, environment)
