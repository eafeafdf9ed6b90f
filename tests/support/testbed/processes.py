"""Runs an aggregator and workers as processes that can be killed and frozen. Each worker has its own link."""

from __future__ import annotations

import contextlib
import secrets
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from types import TracebackType

from neurofed.client import AggregatorClient
from neurofed.errors import LinkError
from neurofed.options import spec
from neurofed.storage.run_folder import EVENTS_FILE
from neurofed.v1.control_pb2 import RunEntry, RunSpec
from support.testbed import plugin, stub
from support.testbed.journal import Entry, Journal
from support.testbed.link import Link

_PATIENCE_S = 120.0
"""Longest time to wait for something, in seconds. Only a process that hangs takes longer."""
_GRACE_S = 30.0
"""Longer than a worker needs to start, so that a round waits for a worker that was killed."""


LEASH = ("setpriv", "--pdeathsig", "KILL") if shutil.which("setpriv") else ()
"""`--parent-pid` would do the same, but an aggregator with a parent does not continue unfinished runs."""


class ChildProcess:
    """A child process. It ends with `kill`, or when this process ends.

    Args:
        arguments: arguments after `python -m`.
        log: file for its output.
        environment: its environment variables.
    """

    def __init__(self, arguments: Sequence[str], log: Path, environment: Mapping[str, str]) -> None:
        self.log = log
        with log.open("ab") as file:
            self._process = subprocess.Popen(
                [*LEASH, sys.executable, "-m", *arguments],
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=subprocess.STDOUT,
                env=dict(environment),
                start_new_session=True,
            )

    @property
    def pid(self) -> int:
        """Process id."""
        return self._process.pid

    @property
    def is_alive(self) -> bool:
        """Whether it is still running."""
        return self._process.poll() is None

    def kill(self) -> None:
        """Kill it with SIGKILL and wait until it has ended. This also works if it is frozen."""
        self._process.kill()
        self._process.wait()

    def freeze(self, seconds: float) -> None:
        """Stop it with SIGSTOP, and let it continue with SIGCONT after some time."""
        self._process.send_signal(signal.SIGSTOP)
        try:
            time.sleep(seconds)
        finally:
            self._process.send_signal(signal.SIGCONT)

    def has_said(self, words: str) -> bool:
        """Whether its log contains these words. An earlier process with the same log may have written them."""
        return words in self.log.read_text(errors="replace")

    def last_words(self) -> str:
        """The end of its log."""
        return self.log.read_text(errors="replace")[-2000:]


class Fleet:
    """An aggregator and its workers. They stop when the context manager exits.

    Args:
        folder: folder for runs, logs and addresses.
        workers: number of workers.
        linked: whether each worker is behind a link that can be slowed down and cut.
        grace_s: how long the aggregator waits for a worker that is away.
        environment: that of its processes; by default, one with this checkout and the stub workload.

    Attributes:
        runs: folder of the runs.
        links: links between the workers and the aggregator.
    """

    def __init__(
        self,
        folder: Path,
        workers: int,
        *,
        linked: bool = True,
        grace_s: float = _GRACE_S,
        environment: Mapping[str, str] | None = None,
    ) -> None:
        self.folder, self.runs = folder, folder / "runs"
        self.runs.mkdir(parents=True, exist_ok=True)
        self._address_file = folder / "address"
        self._environment = environment or plugin.environment(folder / "plugin")
        self.address = f"127.0.0.1:{free_port()}"
        self.links = [Link(self.address) for _ in range(workers if linked else 0)]
        self._count, self._grace_s = workers, grace_s
        self.workers: list[ChildProcess] = []
        self._aggregator: ChildProcess | None = None
        self._journals: dict[str, Journal] = {}

    def __enter__(self) -> Fleet:
        with contextlib.ExitStack() as stack:
            stack.callback(self._end)
            for link in self.links:
                stack.enter_context(link)
            self.start_aggregator()
            self.workers = [self._worker(number) for number in range(self._count)]
            self.wait_until(lambda: all(worker.has_said("joined the aggregator") for worker in self.workers), "workers")
            self._stack = stack.pop_all()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._stack.close()

    # -- processes

    @property
    def aggregator(self) -> ChildProcess:
        """The aggregator."""
        if self._aggregator is None:
            raise LinkError("the aggregator is not running: call start_aggregator first")
        return self._aggregator

    def start_aggregator(self, *, wait: bool = True, module: Sequence[str] = ("neurofed",)) -> None:
        """Start the aggregator. It continues unfinished runs.

        Args:
            wait: whether to wait until it answers.
            module: module to start instead of `neurofed`, with its first arguments.
        """
        self._address_file.unlink(missing_ok=True)
        options = ["--listen", self.address, "--out", str(self.runs), "--address-file", str(self._address_file)]
        options += ["--grace-s", f"{self._grace_s:g}", "--threads", "1"]
        self._aggregator = child = ChildProcess(
            [*module, "server", *options], self.folder / "aggregator.log", self._environment
        )
        if wait:
            self.wait_until(lambda: self._address_file.exists() or not child.is_alive, "the aggregator")
            if not child.is_alive:
                raise LinkError(f"the aggregator ended right after its start: {child.last_words()}")

    def restart_aggregator(self, *, module: Sequence[str] = ("neurofed",)) -> None:
        """Kill the aggregator with SIGKILL and start it again, also with another module."""
        self.aggregator.kill()
        self.start_aggregator(module=module)

    def use_folder(self, runs: Path) -> None:
        """Use another folder of runs from now on."""
        self.runs = runs
        self._journals.clear()
        self.restart_aggregator()

    def restart_worker(self, number: int) -> None:
        """Kill a worker with SIGKILL and start it again."""
        self.workers[number].kill()
        self.workers[number] = self._worker(number)

    @contextlib.contextmanager
    def guest(self, *arguments: str) -> Iterator[ChildProcess]:
        """Run another process besides the workers until the context manager exits."""
        child = ChildProcess(arguments, self.folder / "guests.log", self._environment)
        try:
            yield child
        finally:
            child.kill()

    def _worker(self, number: int) -> ChildProcess:
        name = f"worker-{number}"
        address = self.links[number].address if self.links else self.address
        command = ["neurofed", "worker", "join", address, "--name", name]
        return ChildProcess(command, self.folder / f"{name}.log", self._environment)

    def _end(self) -> None:
        for child in (*self.workers, *filter(None, [self._aggregator])):
            child.kill()

    # -- runs

    def submit(self, run_id: str, run: RunSpec) -> None:
        """Submit a run to the queue."""
        self.wait_until(self._address_file.exists, "the aggregator")
        with AggregatorClient(self.address) as client:
            client.submit(run, run_id)

    def listed(self, run_id: str) -> RunEntry:
        """The entry of a run in the aggregator's list."""
        with AggregatorClient(self.address) as client:
            return next(entry for entry in client.runs() if entry.run_id == run_id)

    def resume(self, run_id: str) -> None:
        """Continue a failed run."""
        with AggregatorClient(self.address) as client:
            client.resume(run_id)

    def finish(self, run_id: str) -> list[str]:
        """Wait until a run has ended. Returns the digests of its rounds' models, or an empty list if it failed."""
        while not self.is_finished(run_id):  # wait as long as there are new events
            seen = len(self.events(run_id))
            self.wait_until(partial(self._has_more, run_id, seen), f"an event of {run_id}")
        return [] if self.events(run_id, "run_finished")[-1].body.get("exit_code") else self.digests(run_id)

    def events(self, run_id: str, kind: str = "") -> list[Entry]:
        """The events of the run so far, all or only those of one kind."""
        journal = self._journals.setdefault(run_id, Journal(self.runs / run_id / EVENTS_FILE))
        return [entry for entry in journal.entries() if kind in ("", entry.kind)]

    def _has_more(self, run_id: str, seen: int) -> bool:
        return len(self.events(run_id)) > seen or self.is_finished(run_id)  # `seen` may include the last event

    def count(self, run_id: str, kind: str) -> int:
        """Number of events of one kind in a run."""
        return len(self.events(run_id, kind))

    def digests(self, run_id: str) -> list[str]:
        """Digest of the model after each round. If a round was repeated after a restart, the last model counts."""
        bodies = [entry.body for entry in self.events(run_id, "round_aggregated")]
        last = {body["round"]: body["model_sha256"] for body in bodies}
        return [last[number] for number in sorted(last)]

    def is_finished(self, run_id: str) -> bool:
        """Whether a run has ended and was not continued."""
        entries = self.events(run_id)
        return bool(entries) and entries[-1].kind == "run_finished"

    def wait_for(self, run_id: str, kind: str, count: int = 1) -> None:
        """Wait until a run has `count` events of a kind, or has ended."""
        self.wait_until(
            lambda: self.count(run_id, kind) >= count or self.is_finished(run_id), f"{count} {kind} in {run_id}"
        )

    def wait_until(self, holds: Callable[[], bool], what: str) -> None:
        """Wait until a condition holds.

        Raises:
            LinkError: if it does not hold in time.
        """
        deadline = time.monotonic() + _PATIENCE_S
        while not holds():
            if time.monotonic() > deadline:
                raise LinkError(
                    f"waited for {what}, but it did not happen. "
                    f"The aggregator's log ends with: {self.aggregator.last_words()}"
                )
            time.sleep(0.02)


def stub_run(workers: int, rounds: int, *, seed: int = 0, **settings: float) -> RunSpec:
    """Settings for a run of the stub workload."""
    run = spec.default_spec()
    run.workload, run.preset, run.trace = stub.NAME, "small", False
    run.workers, run.rounds, run.seed = workers, rounds, seed
    run.settings.update({key: str(value) for key, value in settings.items()})
    return run


def free_port() -> int:
    """A free port. It is below the range from which systems choose ports, so that it stays free."""
    while True:
        port = 20000 + secrets.randbelow(12768)
        with socket.socket() as probe, contextlib.suppress(OSError):
            probe.bind(("127.0.0.1", port))
            return port
