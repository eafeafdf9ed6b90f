"""Lists the workers that cannot join because of their version, also those behind relays."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from neurofed.events.summary import one_line
from neurofed.options.spec import MAX_WORKERS
from neurofed.transport.peer_version import format_version
from neurofed.v1.fleet_pb2 import RefusedWorker
from neurofed.v1.monitor_pb2 import WorkerEntry, WorkerState
from server.fleet.workers import WORKER_NAME, Worker


def find_refused(workers: Iterable[Worker]) -> Iterator[RefusedWorker]:
    """Those of these workers that are refused, and those that the relays among them refuse."""
    for worker in workers:
        if worker.refusal:
            yield RefusedWorker(name=worker.name, version=format_version(worker.version), reason=worker.refusal)
        yield from _find_behind(worker)


def list_relayed_entries(workers: Iterable[Worker]) -> list[WorkerEntry]:
    """An entry in the list of workers for each one that a relay refuses."""
    return [
        WorkerEntry(name=one.name, state=WorkerState.WORKER_STATE_LOST, version=one.version, refusal=one.reason)
        for worker in workers
        for one in _find_behind(worker)
    ]


def _find_behind(worker: Worker) -> Iterator[RefusedWorker]:
    """What a relay has reported, with texts that are safe to show. Only a relay has no cores."""
    if worker.lost or worker.cores:
        return
    for one in worker.heartbeat.refused[:MAX_WORKERS]:
        if all(map(WORKER_NAME.fullmatch, one.name.split("/"))):
            name, version = one_line(f"{worker.name}/{one.name}"), format_version(one.version)
            yield RefusedWorker(name=name, version=version, reason=one_line(one.reason), is_spare=one.is_spare)
