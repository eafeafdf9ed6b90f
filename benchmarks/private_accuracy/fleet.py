"""An aggregator and five workers that stay for many runs, so that no run pays for their start."""

from __future__ import annotations

import contextlib
import os
import tempfile
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Self

from support.testbed.processes import ChildProcess

import neurofed
from benchmarks.pretrained.photos import WORKERS
from benchmarks.support.ledger import Row
from neurofed.client import AggregatorClient
from neurofed.events.summary import is_over
from neurofed.local_fleet import TEST_FOLDER
from neurofed.v1.control_pb2 import RunSpec


class SharedFleet(contextlib.ExitStack):
    """A context manager. `parts` has the folders of `neurofed data split`, by the name of their data."""

    def __init__(self, parts: Mapping[str, Path]) -> None:
        super().__init__()
        self._parts, self._processes = parts, list[ChildProcess]()

    def __enter__(self) -> Self:
        self._folder = Path(self.enter_context(tempfile.TemporaryDirectory()))
        return self

    def train(self, run: RunSpec) -> Row:
        """The test accuracy of a run."""
        if not self._processes:
            self._start_all()
        run_id = self._client.submit(run)
        self._wait_until(lambda: all(is_over(entry.state) for entry in self._client.runs()))
        done = neurofed.open_run(self._folder / "runs" / run_id)
        if done.state != "completed":
            raise RuntimeError(f"the run has not completed: {done.report['reason']}")
        return {"accuracy": done.report["final"]["accuracy"]}

    def _start_all(self) -> None:
        address, runs = self._folder / "address", self._folder / "runs"
        self._start(TEST_FOLDER, "server", "--listen=127.0.0.1:0", f"--out={runs}", f"--address-file={address}")
        self._wait_until(address.exists)
        host = address.read_text().split()[0]
        for name in (f"worker-{number}" for number in range(WORKERS)):
            state = f"--state-dir={self._folder / name}"
            self._start(name, "worker", "join", host, f"--name={name}", state, "--data-tells=name")
        self._wait_until(lambda: all(worker.has_said("joined the aggregator") for worker in self._processes[1:]))
        self._client = self.enter_context(AggregatorClient(host))

    def _start(self, name: str, *arguments: str) -> None:
        data = [f"--data={data}={folder / name}" for data, folder in self._parts.items()]
        self._processes.append(ChildProcess(["neurofed", *arguments, *data], self._folder / f"{name}.log", os.environ))
        self.callback(self._processes[-1].kill)

    def _wait_until(self, holds: Callable[[], bool]) -> None:
        while not holds():
            for ended in (process for process in self._processes if not process.is_alive):
                raise RuntimeError(f"a process has ended: {ended.last_words()}")
            time.sleep(1.0)
