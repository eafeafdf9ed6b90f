"""An aggregator and its workers as processes on this machine, started and ended together."""

from __future__ import annotations

import contextlib
import itertools
import json
import logging
import os
import re
import shlex
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from neuro_engine.nesting import parse_json
from neurofed import errors
from neurofed.errors import ConfigError, LinkError, UnfitError
from neurofed.security.options import NETWORK_VARIABLES
from neurofed.storage.files import make_folder
from neurofed.storage.run_folder import STATE_FOLDER
from neurofed.system.memory import SMALLER_SETTINGS
from neurofed.system.processors import choose_threads
from neurofed.v1.control_pb2 import RunSpec

TEST_FOLDER = "test"
"""Folder of the aggregator's test data, next to those of the workers."""
_DEVICE_PATTERN = re.compile(r"auto|cpu|cuda(:\d+)?")
_START_TIMEOUT_S = 90.0
_STOP_TIMEOUT_S = 20.0


@dataclass(frozen=True, slots=True)
class LocalData:
    """Private data of a federation on this machine: one folder with a subfolder for each process.

    Attributes:
        name: name of the data in runs.
        folder: contains `worker-0`, `worker-1` and so on, and optionally `test` for the aggregator. The numbers may
            also begin with 1.
        tells: the workers' `--data-tells`. By default they tell all, as the folders belong to the user of this machine.
    """

    name: str
    folder: Path
    tells: str = "counts"

    def find_folder(self, process: str) -> Path:
        """The folder of a worker, or of the test data. It may not exist."""
        number = process.removeprefix("worker-")
        if number.isdecimal() and not (self.folder / "worker-0").exists() and (self.folder / "worker-1").is_dir():
            return self.folder / f"worker-{int(number) + 1}"
        return self.folder / process

    def list_folders(self, workers: int) -> list[Path]:
        """The folders of a run's workers, in their order."""
        return [self.find_folder(f"worker-{index}") for index in range(workers)]

    def count_workers(self) -> int:
        """The number of workers that have a folder, up to the first gap in the numbers."""
        return next(index for index in itertools.count() if not self.find_folder(f"worker-{index}").is_dir())

    def option(self, process: str) -> tuple[str, ...]:
        """The `--data` option of a process; empty if it has no folder."""
        folder = self.find_folder(process)
        return ("--data", f"{self.name}={folder}") if folder.is_dir() else ()

    @property
    def tests(self) -> Mapping[str, Path]:
        """The aggregator's test data, as folder by name; empty if there is none."""
        folder = self.folder / TEST_FOLDER
        return {self.name: folder} if folder.is_dir() else {}

    def warn_of_unused_folders(self, workers: int) -> None:
        """Log the folders of workers that a run with this number of workers does not have."""
        names = {path.name for path in self.folder.glob("worker-*") if path.is_dir()}
        used = {path.name for path in self.list_folders(workers)}
        if unused := sorted(names - used, key=lambda name: (len(name), name)):
            listed = ", ".join(unused) if len(unused) <= 3 else f"{unused[0]} to {unused[-1]}"
            logging.getLogger(__name__).warning(
                "--data: %d of %d folders in %s are not used, because the run has %d workers: %s; see --workers",
                *(len(unused), len(names), self.folder, workers, listed),
            )


def find_worker_folders(name: str, folder: Path, workers: int) -> LocalData:
    """Find the private data of a federation on this machine.

    Raises:
        ConfigError: if a worker has no folder.
    """
    data = LocalData(name, folder)
    if missing := [path.name for path in data.list_folders(workers) if not path.is_dir()]:
        advice = (
            f"it has folders for {count}, so use --workers {count}, in place of any --clients"
            if (count := data.count_workers())
            else f"to split a folder of classes, use `neurofed data split {shlex.quote(str(folder))} PARTS --workers "
            f"{workers}`, and give PARTS to --data"
        )
        problem = f"has no folder {missing[0]}, but each of the {workers} workers needs one: {advice}"
        raise ConfigError(f"--data: {folder} {problem if folder.is_dir() else 'is not a folder: check the path'}")
    data.warn_of_unused_folders(workers)
    return data


def require_same_data(recorded: RunSpec, name: str) -> None:
    """Check that a resumed run gets its private data again, because a run stores no path.

    Raises:
        ConfigError: if the name of the data is different or missing.
    """
    if name != recorded.data:
        wanted = (
            f"was trained on the local data {recorded.data!r}: add --data {recorded.data}=FOLDER"
            if recorded.data
            else "was not trained on local data: remove --data"
        )
        raise ConfigError(f"the run to resume {wanted}")


def parse_devices(text: str, *, several: bool) -> tuple[str, ...]:
    """Split a list of devices with commas between them.

    Raises:
        ConfigError: if a name is no device's, or there are several and only one is allowed.
    """
    names = tuple(name.strip() for name in text.split(","))
    if not all(map(_DEVICE_PATTERN.fullmatch, names)) or (len(names) > 1 and not several):
        expected = "auto, cpu, cuda or cuda:N" + (", or a list of these" if several else "")
        raise ConfigError(f"device: expected {expected}, got {text!r}")
    return names


def find_devices(names: Sequence[str]) -> tuple[str, ...]:
    """Find devices of this machine. Another process does it, because this one does not load torch.

    Args:
        names: as for `neuro_engine.device.choose_device`.

    Returns:
        `cpu` or `cuda:N` for each name.

    Raises:
        UnfitError: if a device is missing.
    """
    if set(names) == {"cpu"}:
        return tuple(names)
    program = (sys.executable, "-P", "-m", "neuro_engine.device", *names)
    done = subprocess.run(program, capture_output=True, text=True, check=False)
    if done.returncode:
        raise UnfitError(f"device: {(done.stderr.strip().splitlines() or ['no message'])[-1]}")
    return tuple(line.split()[0] for line in done.stdout.splitlines())


def count_processes_per_device(devices: Sequence[str], workers: int) -> Mapping[str, int]:
    """Count the processes on each device: `workers` that take the devices in turn, and the aggregator on the first."""
    return Counter((devices[0], *itertools.islice(itertools.cycle(devices), workers)))


class LocalFleet:
    """One aggregator and a worker for each chip on the loopback interface.

    A context manager: its end stops all processes. They also stop if this process is killed.

    Args:
        listen: `HOST:PORT` for the aggregator; port 0 picks a free port.
        out: folder of the runs.
        logs: folder for the processes' output.
        chips: the chip of each worker.
        resume: a run to continue.
        http: port or `HOST:PORT` of the web page; None for no page.
        data: private data; None means the workload's public data.
        devices: the device of each worker, in turn; the aggregator evaluates on the first.
        allowed: the paths and other values that the settings of a run may name.

    Attributes:
        address: `HOST:PORT` of the aggregator.
        url: address of the web page; empty if there is none.
        workers: process ids of the workers, in the order of their chips.
    """

    def __init__(
        self,
        listen: str,
        out: Path,
        logs: Path,
        chips: Sequence[str],
        resume: str | None = None,
        http: str | None = None,
        data: LocalData | None = None,
        devices: Sequence[str] = ("cpu",),
        allowed: Sequence[str] = (),
    ) -> None:
        self._listen, self._out, self._logs, self._chips, self._resume = listen, out, logs, chips, resume
        self._http, self._data, self._devices = http, data, devices
        self._allowed = allowed
        self._forks: subprocess.Popen[bytes] | None = None
        self._aggregator = 0
        self.workers: Sequence[int] = ()
        self.address = self.url = ""

    def __enter__(self) -> LocalFleet:
        make_folder(self._logs)
        address_file = self._logs / f"address-{os.getpid()}"  # another process may try to take up the same run
        resume = () if self._resume is None else ("--resume", self._resume)
        http = () if self._http is None else ("--http", self._http)
        tests = self._data.option(TEST_FOLDER) if self._data else ()
        arguments = (*tests, "--listen", self._listen, "--out", str(self._out), "--address-file", str(address_file))
        log = self._logs / "aggregator.log"
        log_start = log.stat().st_size if log.exists() else 0
        try:
            aggregator = self._start("aggregator", "server", *arguments, *resume, *http, *self._build_device_options(0))
            self.address, _, self.url = self._await_address(aggregator, address_file, log_start).partition("\n")
            self._aggregator = aggregator
            self.workers = [self._start_worker(worker_index, chip) for worker_index, chip in enumerate(self._chips)]
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        try:
            if isinstance(error, errors.UnreachableError) and self._was_aggregator_killed():
                raise errors.UnreachableError(
                    f"the aggregator was killed. If memory was full, use {SMALLER_SETTINGS}, or fewer workers; {error}"
                ) from None
        finally:
            self.close()

    def _was_aggregator_killed(self) -> bool:
        """That is how Linux ends a process when memory is full. Its connections close a moment before it has ended."""
        deadline = time.monotonic() + 1
        with contextlib.suppress(LinkError):
            while self._forks and time.monotonic() < deadline:
                if (code := self._send_to_forker(self._aggregator)) is not None:
                    return code == -signal.SIGKILL
                time.sleep(0.05)
        return False

    def close(self) -> None:
        """Stop the workers and the aggregator. Kill processes that do not end in time."""
        forks, self._forks = self._forks, None
        if forks is None:
            return
        assert forks.stdin
        assert forks.stdout
        forks.stdin.close()  # ends them all
        try:
            forks.wait(_STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            os.killpg(forks.pid, signal.SIGKILL)
            forks.wait()
        forks.stdout.close()

    def _start_worker(self, worker_index: int, chip: str) -> int:
        name = f"worker-{worker_index}"
        state = str(self._logs.parent / STATE_FOLDER / name)
        data = self._data.option(name) if self._data else ()
        threads = os.environ.get("NEUROFED_WORKER_JOIN_THREADS") or choose_threads(workers=len(self._chips))
        arguments = (
            "--threads",
            str(threads),
            "--name",
            name,
            "--chip",
            chip,
            *self._build_device_options(worker_index),
            "--state-dir",
            state,
            "--trust-aggregator",  # all folders are on this machine
            *(f"--allow={value}" for value in self._allowed),
            *data,
            *(("--data-tells", self._data.tells) if self._data and data else ()),
        )
        return self._start(name, "worker", "join", self.address, *arguments)

    def _build_device_options(self, worker_index: int) -> tuple[str, ...]:
        """The options for the device of a worker. The aggregator has that of worker 0."""
        device = self._devices[worker_index % len(self._devices)]
        return (
            "--device",
            device,
            "--device-sharers",
            str(count_processes_per_device(self._devices, len(self._chips))[device]),
        )

    def _start(self, name: str, *arguments: str) -> int:
        """Start a neurofed command, with a log of this name. Returns its process id."""
        pid = self._send_to_forker([str(self._logs / f"{name}.log"), arguments])
        assert pid is not None
        return pid

    def _send_to_forker(self, request: object) -> int | None:
        """Send an order to the process that starts the others, see `neurofed.cli.forks`. Returns its answer."""
        if self._forks is None:
            self._forks = subprocess.Popen(
                # -P: the user's folder may contain a server.py or a worker.py
                [sys.executable, "-P", "-m", "neurofed.cli.forks"],
                bufsize=0,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                env={name: value for name, value in os.environ.items() if name not in NETWORK_VARIABLES},
                start_new_session=True,  # Ctrl-C reaches only this process, which then stops the others in order
            )
        assert self._forks.stdin
        assert self._forks.stdout
        with contextlib.suppress(BrokenPipeError):
            self._forks.stdin.write(json.dumps(request).encode() + b"\n")
        answer = self._forks.stdout.readline()
        if not answer:
            raise LinkError("the process that starts the aggregator and the workers has ended: see its messages above")
        found: int | None = parse_json(answer)
        return found

    def _await_address(self, aggregator: int, address_file: Path, log_start: int) -> str:
        deadline = time.monotonic() + _START_TIMEOUT_S
        while not address_file.exists():
            if (code := self._send_to_forker(aggregator)) is not None:
                raise _read_process_error(code, self._logs / "aggregator.log", log_start)
            if time.monotonic() > deadline:
                raise LinkError(
                    f"the aggregator did not start within {_START_TIMEOUT_S:g} s: see the logs in {self._logs}"
                )
            time.sleep(0.05)
        address = address_file.read_text()
        address_file.unlink()
        return address


def _read_process_error(code: int, log: Path, start: int) -> errors.NeuroFedError:
    """The error of a process that ended, from its exit code and its last line in a shared log."""
    written = log.read_bytes()[start:].decode(errors="replace").strip().splitlines()
    lines = [line for line in written if line.startswith("neurofed: ")] or written
    reason = lines[-1].removeprefix("neurofed: ") if lines else f"exit code {code}"
    kinds = (
        errors.AddressInUseError,
        errors.RunNotFoundError,
        errors.RunStateError,
        errors.StorageError,
        errors.ConfigError,
    )
    return next((kind for kind in kinds if kind.exit_code == code), LinkError)(reason)
