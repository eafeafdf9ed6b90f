"""An aggregator and its boards as real processes."""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from support.testbed.processes import ChildProcess

import neurofed
from benchmarks.pretrained.photos import WORKERS
from neurofed.client import AggregatorClient
from neurofed.events.summary import is_over
from neurofed.local_fleet import TEST_FOLDER
from neurofed.v1.control_pb2 import RunSpec, RunState
from workloads.data.private.disk_cache import FOLDER_VARIABLE

CACHE_VARIABLES = (FOLDER_VARIABLE, "NEUROFED_FROZEN_CACHE")
_RESTING_STATES = (RunState.RUN_STATE_PAUSED, RunState.RUN_STATE_COMPLETED)


@dataclass(frozen=True, slots=True)
class Boards:
    """The running processes, the aggregator first. Their runs are in the folder `runs`."""

    client: AggregatorClient
    runs: Path
    processes: list[ChildProcess]

    def train(self, run: RunSpec, run_id: str = "") -> neurofed.Run:
        """Start a run, and wait until it has ended, or has finished its first burst."""
        return self.await_rest(self.client.submit(run, run_id), 0)

    def await_rest(self, run_id: str, round_number: int) -> neurofed.Run:
        """Wait until a run has at least reached a round, and rests."""

        def rests() -> bool:
            (entry,) = (entry for entry in self.client.runs() if entry.run_id == run_id)
            if is_over(entry.state) and entry.state not in _RESTING_STATES:
                raise RuntimeError(f"the run has not completed: {entry.reason}")
            return entry.state in _RESTING_STATES and entry.round >= round_number

        _wait_until(rests, self.processes)
        return neurofed.open_run(self.runs / run_id)


@contextlib.contextmanager
def start_boards(
    folder: Path,
    parts: Mapping[str, Path],
    count: int = WORKERS,
    options: Sequence[str] = (),
    *,
    has_test_data: bool = False,
    empty_caches: bool = False,
) -> Iterator[Boards]:
    """Context manager: `neurofed server`, and `count` times `neurofed worker join` with `options`.

    `parts` has the folders of `neurofed data split`, by the name of their data. Each process keeps its state in
    `folder/homes`, and with `empty_caches` also its caches.
    """
    with contextlib.ExitStack() as stack:
        processes, address = list[ChildProcess](), folder / "address"
        variables = ["XDG_STATE_HOME", *(CACHE_VARIABLES if empty_caches else ())]

        def start(name: str, *arguments: str) -> None:
            environment = os.environ | dict.fromkeys(variables, str(folder / "homes" / name))
            command = ["neurofed", *arguments]
            if has_test_data or name != TEST_FOLDER:
                command += [f"--data={data}={path / name}" for data, path in parts.items()]
            processes.append(ChildProcess(command, folder / f"{name}.log", environment))
            stack.callback(processes[-1].kill)

        start(TEST_FOLDER, "server", "--listen=127.0.0.1:0", f"--out={folder}/runs", f"--address-file={address}")
        _wait_until(address.exists, processes)
        host = address.read_text().split()[0]
        for name in (f"worker-{number}" for number in range(count)):
            start(name, "worker", "join", host, "--name", name, *options)
        _wait_until(lambda: all(process.has_said("joined the aggregator") for process in processes[1:]), processes)
        yield Boards(stack.enter_context(AggregatorClient(host)), folder / "runs", processes)


def _wait_until(holds: Callable[[], bool], processes: list[ChildProcess]) -> None:
    while not holds():
        for ended in (process for process in processes if not process.is_alive):
            raise RuntimeError(f"a process has ended: {ended.last_words()}")
        time.sleep(1.0)
