"""Several processes that do the tasks of clients, each with its own model.

A pipe carries tasks and results in the format of the fleet protocol: a header, then the raw bytes of the arrays. Each
process gets the model only once per round, even if it simulates many clients.
"""

from __future__ import annotations

import logging
import multiprocessing
import os
import signal
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from multiprocessing.connection import Connection, wait
from multiprocessing.process import BaseProcess
from pathlib import Path
from typing import Protocol

from flwr.app import MessageType, RecordDict

from neurofed import flower
from neurofed.errors import NeuroFedError, RunFailedError, StoppedError
from neurofed.local_fleet import LocalData, count_processes_per_device
from neurofed.simulation.host import ClientHost
from neurofed.simulation.population import Client, Population
from neurofed.system.memory import describe_memory_error, is_shortage
from neurofed.transport.buffers import Rope
from neurofed.v1 import fleet_pb2
from workloads.training import device

_ON_MACOS = sys.platform == "darwin"
_LOG = logging.getLogger(__name__)
_STOP_TIMEOUT_S = 10.0


@dataclass(frozen=True, slots=True)
class ClientTask:
    """A task of a client: the model and the configuration, Flower's message type, and the round."""

    client: Client
    records: RecordDict
    kind: str
    round_number: int


TaskResult = tuple[ClientTask, RecordDict | str]
"""A task, and its reply or the reason for its failure."""


class TaskExecutor(Protocol):
    """Does the tasks of clients."""

    def run_tasks(self, jobs: Iterable[ClientTask]) -> Iterator[TaskResult]:
        """Do tasks, and yield each when it is done."""

    def close(self) -> None:
        """End all started processes."""


class InProcessExecutor:
    """Does tasks in this process.

    Args:
        folder: of the run.
        check: called after each training step; can raise an error to end the run.
        data: the clients' own.
        shows_progress: whether long rounds write lines to standard error.
    """

    def __init__(
        self, folder: Path, check: Callable[[], None], data: LocalData | None = None, *, shows_progress: bool = False
    ) -> None:
        self._host, self._check = ClientHost(folder, check, data, shows_progress=shows_progress), check

    def run_tasks(self, jobs: Iterable[ClientTask]) -> Iterator[TaskResult]:
        """Do tasks, one after the other."""
        for job in jobs:
            self._check()
            yield job, _run_task(self._host, job)

    def close(self) -> None:
        """Do nothing, because there are no other processes."""


class ProcessExecutor:
    """Does tasks in other processes, which end when this one ends.

    Args:
        folder: of the run.
        population: the clients.
        count: number of processes.
        check: called before each task; can raise an error to end the run.
        data: the clients' own.
        devices: the device of each process, in turn.
        shows_progress: whether long rounds write lines to standard error.
    """

    def __init__(
        self,
        folder: Path,
        population: Population,
        count: int,
        check: Callable[[], None],
        data: LocalData | None = None,
        devices: Sequence[str] = ("cpu",),
        *,
        shows_progress: bool = False,
    ) -> None:
        self._check = check
        self._sent_digests: dict[Connection, bytes] = {}
        self._processes: list[BaseProcess] = []
        # Fork from a process that has only imported modules, because a fork with torch's threads may hang
        # The system libraries of macOS may crash in a fork
        context = multiprocessing.get_context("spawn") if _ON_MACOS else multiprocessing.get_context("forkserver")
        context.set_forkserver_preload(["neurofed.simulation.host"])
        os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")  # a fork has no copy of numpy's threads
        os.environ.setdefault("PYTHONSAFEPATH", "1")  # the user's folder may contain a worker.py
        for index in range(count):
            parent_end, child_end = context.Pipe()
            name = devices[index % len(devices)]
            arguments = child_end, folder, population, data, (name, count_processes_per_device(devices, count)[name])
            process = context.Process(target=_serve, args=(*arguments, shows_progress), daemon=True)
            process.start()
            child_end.close()
            self._processes.append(process)
            self._sent_digests[parent_end] = b""

    def run_tasks(self, jobs: Iterable[ClientTask]) -> Iterator[TaskResult]:
        """Do tasks; each process has one at a time."""
        waiting, running = self._divide_tasks(list(jobs)), dict[Connection, ClientTask]()
        for connection in self._sent_digests:
            self._send(connection, waiting[connection], running)
        while running:
            for ready in wait(list(running)):
                assert isinstance(ready, Connection)
                job = running.pop(ready)
                result = fleet_pb2.Result.FromString(_receive_bytes(ready))
                blob = _receive_bytes(ready) if result.HasField("content") else b""
                self._send(ready, waiting[ready], running)  # so the process is busy while this one aggregates
                yield job, decode_result(result, blob)

    def _divide_tasks(self, jobs: list[ClientTask]) -> dict[Connection, Iterator[ClientTask]]:
        """Any free process takes the next task. But a client's queries all go to the one that has its secrets."""
        if not any(job.kind.startswith(MessageType.QUERY) for job in jobs):
            return dict.fromkeys(self._sent_digests, iter(jobs))
        count = len(self._sent_digests)
        return {
            connection: iter([job for job in jobs if job.client.index % count == index])
            for index, connection in enumerate(self._sent_digests)
        }

    def _send(
        self, connection: Connection, waiting: Iterator[ClientTask], running: dict[Connection, ClientTask]
    ) -> None:
        if (job := next(waiting, None)) is None:
            return
        self._check()
        task, rope = encode_task(job)
        try:
            connection.send_bytes(task.SerializeToString())
            if self._sent_digests[connection] != task.content.blob.xxh3_128:
                connection.send_bytes(bytes(rope))
                self._sent_digests[connection] = task.content.blob.xxh3_128
        except OSError:
            raise _create_killed_error() from None
        running[connection] = job

    def close(self) -> None:
        """Stop the processes. Kill those that do not end in time."""
        for connection in self._sent_digests:
            connection.close()
        for process in self._processes:
            process.join(_STOP_TIMEOUT_S)
            if process.is_alive():
                process.kill()
                process.join()
            process.close()
        self._processes, self._sent_digests = [], {}


def _receive_bytes(connection: Connection) -> bytes:
    try:
        return connection.recv_bytes()
    except (EOFError, OSError):
        raise _create_killed_error() from None


def _create_killed_error() -> RunFailedError:
    return RunFailedError(
        "a process of the simulation was killed, possibly because memory was full: "
        "continue the run with --resume and fewer --processes"
    )


def _run_task(host: ClientHost, job: ClientTask) -> RecordDict | str:
    """The reply, or the reason for a failure."""
    try:
        return host.do(job.client, job.records, job.kind, job.round_number)
    except StoppedError:
        raise
    except Exception as error:
        return _describe_failure(error)


def _serve(
    connection: Connection,
    folder: Path,
    population: Population,
    data: LocalData | None,
    device_share: tuple[str, int],
    shows_progress: bool,
) -> None:
    """Read tasks and write results until the connection is closed."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C reaches all processes, and the first one ends the others
    prepare_process()
    device.use(*device_share)
    host, digest, blob = ClientHost(folder, data=data, shows_progress=shows_progress), b"", b""
    while True:
        try:
            task = fleet_pb2.Task.FromString(connection.recv_bytes())
            if task.content.blob.xxh3_128 != digest:
                digest, blob = task.content.blob.xxh3_128, connection.recv_bytes()
            result, rope = _run_encoded(host, population.clients[int(task.task_id)], task, blob)
            connection.send_bytes(result.SerializeToString())
            if result.HasField("content"):
                connection.send_bytes(bytes(rope))
        except (EOFError, OSError):
            return


def _run_encoded(host: ClientHost, client: Client, task: fleet_pb2.Task, blob: bytes) -> tuple[fleet_pb2.Result, Rope]:
    return encode_outcome(lambda: host.do(client, flower.content_to_records(task.content, blob), task.kind, task.round))


def prepare_process(*, runs_users_script: bool = False) -> None:
    """Set up a process that only does tasks. The functions of a user's script may need torch's compiler."""
    import torch

    from workloads.training.optimizers import spare_compiler

    torch.set_num_threads(1)
    if not runs_users_script:
        spare_compiler()
    logging.getLogger("flwr").setLevel(logging.WARNING)


def encode_task(job: ClientTask) -> tuple[fleet_pb2.Task, Rope]:
    """A task's header, and the bytes of its arrays."""
    content, rope = flower.records_to_content(job.records)
    return fleet_pb2.Task(task_id=str(job.client.index), round=job.round_number, kind=job.kind, content=content), rope


def encode_outcome(
    do: Callable[[], RecordDict], fatal: tuple[type[Exception], ...] = ()
) -> tuple[fleet_pb2.Result, Rope]:
    """Do a task, and encode its reply or the reason for its failure. The `fatal` errors are raised instead."""
    try:
        content, rope = flower.records_to_content(do())
        return fleet_pb2.Result(content=content), rope
    except fatal:
        raise
    except Exception as error:
        return fleet_pb2.Result(error=fleet_pb2.TaskError(reason=_describe_failure(error))), Rope(())


def decode_result(result: fleet_pb2.Result, blob: bytes) -> RecordDict | str:
    """The inverse of `encode_outcome`."""
    return result.error.reason or flower.content_to_records(result.content, blob)


def _describe_failure(error: Exception) -> str:
    """Why a task failed. For unexpected errors, the log has the traceback."""
    _LOG.warning("a task failed: %s", error, exc_info=not isinstance(error, NeuroFedError))
    if is_shortage(error):
        return describe_memory_error(error, "the client")
    return str(error) if isinstance(error, NeuroFedError) else f"{type(error).__name__}: {error}"
