"""An aggregator and its boards as real processes, each board with a folder that can grow."""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from support.testbed.processes import ChildProcess

import neurofed
from benchmarks.pretrained.photos import WORKERS
from neurofed.client import AggregatorClient
from neurofed.v1.control_pb2 import RunSpec, RunState

_RESTING_STATES = (RunState.RUN_STATE_PAUSED, RunState.RUN_STATE_COMPLETED)


@dataclass(frozen=True, slots=True)
class Boards:
    """The running processes. Their runs are in the folder `runs`."""

    client: AggregatorClient
    runs: Path
    processes: list[ChildProcess]

    def train(self, run: RunSpec, run_id: str) -> neurofed.Run:
        """Start a run, and wait until it has ended, or has finished its first burst."""
        return self.await_rest(self.client.submit(run, run_id), 0)

    def await_rest(self, run_id: str, round_number: int) -> neurofed.Run:
        """Wait until a run has at least reached a round, and rests."""

        def rests() -> bool:
            (entry,) = (entry for entry in self.client.runs() if entry.run_id == run_id)
            if entry.state == RunState.RUN_STATE_FAILED:
                raise RuntimeError(f"the run has failed: {entry.reason}")
            return entry.state in _RESTING_STATES and entry.round >= round_number

        _wait_until(rests, self.processes)
        return neurofed.open_run(self.runs / run_id)


@contextlib.contextmanager
def start_boards(folder: Path, data_name: str, count: int = WORKERS, options: Sequence[str] = ()) -> Iterator[Boards]:
    """Context manager: `neurofed server`, and `neurofed worker join` with `options` for each `parts/worker-N`."""
    with contextlib.ExitStack() as stack:
        processes, address = list[ChildProcess](), folder / "address"

        def start(name: str, *arguments: str) -> None:
            environment = {**os.environ, "XDG_STATE_HOME": str(folder / name), "OMP_NUM_THREADS": "1"}
            processes.append(ChildProcess(["neurofed", *arguments], folder / f"{name}.log", environment))
            stack.callback(processes[-1].kill)

        start("server", "server", "--listen", "127.0.0.1:0", "--out", f"{folder}/runs", "--address-file", str(address))
        _wait_until(address.exists, processes)
        host = address.read_text().split()[0]
        for name in (f"worker-{number}" for number in range(count)):
            data = f"{data_name}={folder / 'parts' / name}"
            start(name, "worker", "join", host, "--name", name, "--data", data, *options)
        _wait_until(lambda: all(process.has_said("joined the aggregator") for process in processes[1:]), processes)
        yield Boards(stack.enter_context(AggregatorClient(host)), folder / "runs", processes)


def _wait_until(holds: Callable[[], bool], processes: list[ChildProcess]) -> None:
    while not holds():
        for ended in (process for process in processes if not process.is_alive):
            raise RuntimeError(f"a process has ended: {ended.last_words()}")
        time.sleep(0.5)
