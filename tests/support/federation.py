"""Real processes on the loopback interface: started here, and ended here whatever happens."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from google.protobuf import json_format

import support.hold
import support.paced
import support.processes
from neurofed.client import AggregatorClient
from neurofed.events.fold import fold_all
from neurofed.events.summary import is_over
from neurofed.report import report_data
from neurofed.v1.monitor_pb2 import Event, Snapshot, WorkerState
from support.processes import Fork, fork
from support.testbed.processes import free_port

PATIENCE_S = 100.0
"""Only a hang is ever as slow as this."""
Process = subprocess.Popen[str] | Fork


class Federation:
    """Starts `neurofed` processes in one folder and looks at what they write."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.runs = folder / "runs"
        self.processes: list[Process] = []
        self.address = ""
        self.module = "neurofed"  # what `start` forks
        self._held: tuple[str, str, int] | None = None
        self._parsed: dict[bytes, Event] = {}
        support.paced.install(folder)

    def command(
        self, *arguments: str, timeout: float = PATIENCE_S, forked: bool = True
    ) -> subprocess.CompletedProcess[str]:
        """Run a command to its end; as a fork, but where a test is about how processes start."""
        if not forked:
            command = [sys.executable, "-m", "neurofed", *arguments]
            return subprocess.run(
                command, capture_output=True, text=True, timeout=timeout, cwd=self.folder, check=False
            )
        return support.processes.run(*arguments, folder=self.folder, timeout=timeout)

    def start(self, *arguments: str, forked: bool = True, source: Path | None = None) -> Process:
        """Start a command and go on; as a fork, but where a test is about memory, or runs the code in `source`."""
        log = self.folder / f"process-{len(self.processes)}.log"
        process: Process
        if forked and not source:
            process = fork(*arguments, folder=self.folder, output=log, module=self.module)
        else:
            command = [sys.executable, "-m", "neurofed", *arguments]
            environment = {**os.environ, "PYTHONPATH": str(source)} if source else None
            with log.open("w") as file:
                process = subprocess.Popen(
                    command,
                    stdout=file,
                    stderr=file,
                    text=True,
                    cwd=self.folder,
                    env=environment,
                    start_new_session=True,
                )
        self.processes.append(process)
        return process

    def start_server(self, *options: str, listen: str = "", source: Path | None = None) -> Process:
        """Start an aggregator and wait until it answers; where nothing is said, on a port that stays its own."""
        file = self.folder / "address"
        file.unlink(missing_ok=True)
        listen = listen or f"127.0.0.1:{free_port()}"
        server = self.start(
            "server", "--listen", listen, "--address-file", str(file), "--grace-s", "1", *options, source=source
        )
        self.wait_until(lambda: file.exists() or server.poll() is not None, "an aggregator")
        assert server.poll() is None, self.log_of(server)
        self.address = file.read_text()
        return server

    def start_workers(self, count: int) -> list[Process]:
        """Start `count` workers of the aggregator."""
        return [self.start("worker", "join", self.address, "--name", f"worker-{k}") for k in range(count)]

    def train(self, *options: str, run_id: str, workers: int = 2) -> dict[str, Any]:
        """The report of a run to its end, as `neurofed run` would do it; several share aggregator and workers."""
        if not self.address:
            self.start_server("--out", "runs")
            self.start_workers(workers)
        asked = ("--address", self.address, *options, "--workers", str(workers), "--run-id", run_id)
        submitted = self.command("submit", *asked)
        assert submitted.returncode == 0, submitted.stderr
        report = self.report(run_id)
        assert (report["state"], report["reason"]) == ("completed", "")
        return report

    def wait_for_join(self, worker: Process) -> None:
        """Wait until a worker says that it has joined."""
        self.wait_until(lambda: "joined the aggregator" in self.log_of(worker), "a worker")

    def wait_for_streams(self, count: int) -> None:
        """Wait until the aggregator has the streams of so many workers; one that has joined is yet to open its own."""
        with AggregatorClient(self.address.splitlines()[0]) as client:
            self.wait_until(
                lambda: sum(w.state != WorkerState.WORKER_STATE_LOST for w in client.workers()) >= count,
                f"{count} streams",
            )

    def log_of(self, process: Process) -> str:
        """What a process wrote."""
        return (self.folder / f"process-{self.processes.index(process)}.log").read_text()

    def events(self, run_id: str, kind: str = "") -> list[Event]:
        """The run's events so far, all or of one kind."""
        path = self.runs / run_id / "events.jsonl"
        lines = path.read_bytes().split(b"\n")[:-1] if path.exists() else []
        for line in lines:
            if line not in self._parsed:  # tests ask often, and parsing takes a while
                self._parsed[line] = json_format.Parse(line, Event(), ignore_unknown_fields=True)
        return [event for event in map(self._parsed.get, lines) if kind in ("", event.WhichOneof("payload"))]

    def wait_for(self, run_id: str, kind: str, count: int = 1) -> Event:
        """Wait for the `count`-th event of a kind."""
        self.wait_until(lambda: len(self.events(run_id, kind)) >= count, f"{count} {kind} of {run_id}")
        return self.events(run_id, kind)[count - 1]

    def hold_at(self, run_id: str, kind: str, count: int = 1) -> None:
        """Make a forked aggregator wait after the `count`-th event of a kind, until `release` or the next hold."""
        self._held = run_id, kind, count
        support.hold.hold_at(self.folder, *self._held)

    def wait_for_hold(self) -> None:
        """Wait until the run is where `hold_at` holds it."""
        assert self._held
        self.wait_for(*self._held)

    def release(self) -> None:
        """Let a held run go on."""
        support.hold.release(self.folder)

    def report(self, run_id: str) -> dict[str, Any]:
        """The report of an ended run. It is written just after the last event; a run that rested has an earlier one."""
        file = self.runs / run_id / "report.json"

        def written() -> bool:
            if not file.exists():
                return False
            snapshot = fold_all(self.events(run_id))
            return is_over(snapshot.state) and json.loads(file.read_text()) == _plain(snapshot)

        self.wait_until(written, f"the last report of {run_id}")
        report: dict[str, Any] = json.loads(file.read_text())
        return report

    def wait_until(self, holds: Callable[[], bool], what: str) -> None:
        """Poll until something holds."""
        deadline = time.monotonic() + PATIENCE_S
        while not holds():
            assert time.monotonic() < deadline, f"waited in vain for {what}"
            time.sleep(0.05)

    def others(self) -> list[int]:
        """Processes in this folder that were not started here: what a command has started."""
        found = []
        for entry in Path("/proc").iterdir():
            if entry.name.isdecimal():
                with contextlib.suppress(OSError):  # it has ended meanwhile
                    if (entry / "cwd").readlink() == self.folder:
                        found.append(int(entry.name))
        return sorted(set(found) - {os.getpid(), *(process.pid for process in self.processes)})

    def close(self) -> None:
        """End every process, and what it started."""
        for process in self.processes:
            process.kill()
            process.wait()
        for pid in self.others():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)


def _plain(snapshot: Snapshot) -> Any:
    return json.loads(json.dumps(report_data(snapshot)))


@contextlib.contextmanager
def open_federation(folder: Path) -> Iterator[Federation]:
    federation = Federation(folder)
    try:
        yield federation
    finally:
        federation.close()
