"""Several processes that do the tasks of clients, each with its own model.

A pipe carries tasks and results in the format of the fleet protocol: a header, then the raw bytes of the arrays. Each
process gets the model only once per round, even if it simulates many clients.
"""

from __future__ import annotations

import logging
import multiprocessing
import os
import signal
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from multiprocessing.connection import Connection, wait
from multiprocessing.process import BaseProcess
from pathlib import Path
from typing import Protocol

from flwr.app import RecordDict

from neurofed import flower
from neurofed.errors import NeuroFedError, RunFailedError, StoppedError
from neurofed.local_fleet import LocalData, count_processes_per_device
from neurofed.simulation.host import Host
from neurofed.simulation.population import Client, Population
from neurofed.transport.buffers import Rope
from neurofed.v1 import fleet_pb2
from workloads import device

_LOG = logging.getLogger(__name__)
_STOP_TIMEOUT_S = 10.0


@dataclass(frozen=True, slots=True)
class Job:
    """A task of a client: the model and the configuration, Flower's message type, and the round."""

    client: Client
    records: RecordDict
    kind: str
    round_number: int


Done = tuple[Job, RecordDict | str]
"""A task, and its reply or the reason for its failure."""


class Workers(Protocol):
    """Does the tasks of clients."""

    def each(self, jobs: Iterable[Job]) -> Iterator[Done]:
        """Do tasks, and yield each when it is done."""

    def close(self) -> None:
        """End all started processes."""


class Here:
    """Does tasks in this process.

    Args:
        folder: of the run.
        check: called after each training step; can raise an error to end the run.
        data: the clients' own.
    """

    def __init__(self, folder: Path, check: Callable[[], None], data: LocalData | None = None) -> None:
        self._host, self._check = Host(folder, check, data), check

    def each(self, jobs: Iterable[Job]) -> Iterator[Done]:
        """Do tasks, one after the other."""
        for job in jobs:
            self._check()
            yield job, _done(self._host, job)

    def close(self) -> None:
        """Do nothing, because there are no other processes."""


class Pool:
    """Does tasks in other processes, which end when this one ends.

    Args:
        folder: of the run.
        population: the clients.
        count: number of processes.
        check: called before each task; can raise an error to end the run.
        data: the clients' own.
        devices: the device of each process, in turn.
    """

    def __init__(
        self,
        folder: Path,
        population: Population,
        count: int,
        check: Callable[[], None],
        data: LocalData | None = None,
        devices: Sequence[str] = ("cpu",),
    ) -> None:
        self._check = check
        self._sent: dict[Connection, bytes] = {}
        self._processes: list[BaseProcess] = []
        # Fork from a process that has only imported modules, because a fork with torch's threads may hang
        context = multiprocessing.get_context("forkserver")
        context.set_forkserver_preload(["neurofed.simulation.host"])
        os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")  # a fork has no copy of numpy's threads
        os.environ.setdefault("PYTHONSAFEPATH", "1")  # the user's folder may contain a worker.py
        for number in range(count):
            ours, theirs = context.Pipe()
            name = devices[number % len(devices)]
            where = theirs, folder, population, data, (name, count_processes_per_device(devices, count)[name])
            process = context.Process(target=_serve, args=where, daemon=True)
            process.start()
            theirs.close()
            self._processes.append(process)
            self._sent[ours] = b""

    def each(self, jobs: Iterable[Job]) -> Iterator[Done]:
        """Do tasks; each process has one at a time."""
        waiting, running = iter(jobs), dict[Connection, Job]()
        for connection in self._sent:
            self._begin(connection, waiting, running)
        while running:
            for ready in wait(list(running)):
                assert isinstance(ready, Connection)
                job = running.pop(ready)
                result = fleet_pb2.Result.FromString(_bytes(ready))
                blob = _bytes(ready) if result.HasField("content") else b""
                self._begin(ready, waiting, running)  # so the process is busy while this one aggregates
                failed = result.error.reason
                yield job, failed if failed else flower.content_to_records(result.content, blob)

    def _begin(self, connection: Connection, waiting: Iterator[Job], running: dict[Connection, Job]) -> None:
        if (job := next(waiting, None)) is None:
            return
        self._check()
        content, rope = flower.records_to_content(job.records)
        task = fleet_pb2.Task(task_id=str(job.client.number), round=job.round_number, kind=job.kind, content=content)
        try:
            connection.send_bytes(task.SerializeToString())
            if self._sent[connection] != content.blob.xxh3_128:
                connection.send_bytes(bytes(rope))
                self._sent[connection] = content.blob.xxh3_128
        except OSError:
            raise _gone() from None
        running[connection] = job

    def close(self) -> None:
        """Stop the processes. Kill those that do not end in time."""
        for connection in self._sent:
            connection.close()
        for process in self._processes:
            process.join(_STOP_TIMEOUT_S)
            if process.is_alive():
                process.kill()
                process.join()
            process.close()
        self._processes, self._sent = [], {}


def _bytes(connection: Connection) -> bytes:
    try:
        return connection.recv_bytes()
    except (EOFError, OSError):
        raise _gone() from None


def _gone() -> RunFailedError:
    return RunFailedError(
        "expected all processes of the simulation to run, got one that was killed, possibly because memory was full: "
        "continue the run with --resume and fewer --processes"
    )


def _done(host: Host, job: Job) -> RecordDict | str:
    """The reply, or the reason for a failure."""
    try:
        return host.do(job.client, job.records, job.kind, job.round_number)
    except StoppedError:
        raise
    except Exception as error:
        return _why(error)


def _serve(
    connection: Connection, folder: Path, population: Population, data: LocalData | None, where: tuple[str, int]
) -> None:
    """Read tasks and write results until the connection is closed."""
    import torch

    from workloads.optimizers import spare_compiler

    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C reaches all processes, and the first one ends the others
    torch.set_num_threads(1)
    spare_compiler()
    device.use(*where)
    logging.getLogger("flwr").setLevel(logging.WARNING)
    host, digest, blob = Host(folder, data=data), b"", b""
    while True:
        try:
            task = fleet_pb2.Task.FromString(connection.recv_bytes())
            if task.content.blob.xxh3_128 != digest:
                digest, blob = task.content.blob.xxh3_128, connection.recv_bytes()
            result, rope = _result(host, population.clients[int(task.task_id)], task, blob)
            connection.send_bytes(result.SerializeToString())
            if result.HasField("content"):
                connection.send_bytes(bytes(rope))
        except (EOFError, OSError):
            return


def _result(host: Host, client: Client, task: fleet_pb2.Task, blob: bytes) -> tuple[fleet_pb2.Result, Rope]:
    try:
        records = host.do(client, flower.content_to_records(task.content, blob), task.kind, task.round)
        content, rope = flower.records_to_content(records)
        return fleet_pb2.Result(task_id=task.task_id, content=content), rope
    except Exception as error:
        return fleet_pb2.Result(task_id=task.task_id, error=fleet_pb2.TaskError(reason=_why(error))), Rope(())


def _why(error: Exception) -> str:
    """Why a task failed. For unexpected errors, the log has the traceback."""
    _LOG.warning("a task failed: %s", error, exc_info=not isinstance(error, NeuroFedError))
    return f"{type(error).__name__}: {error}"
