"""Asks workers for a model's scores outside the rounds of any run. A relay does the same with its own workers."""

from __future__ import annotations

import contextlib
import queue
import time
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from flwr.app import RecordDict

from neurofed import flower
from neurofed.errors import DataError
from neurofed.events.summary import one_line
from neurofed.transport.site_records import CAUSE, SITE
from neurofed.v1.fleet_pb2 import Task
from server.fleet.service import FleetService
from server.fleet.workers import WORKER_NAME, Assignment, SharedBlob, TaskOutcome, Worker

SiteAnswers = dict[str, Mapping[str, Any]]
"""The entries of each site's reply, by the name of the site. See `neurofed.transport.site_records`."""
_POLL_S: Final = 0.2
_MAX_CAUSE_CHARS: Final = 400
_MAX_DEPTH: Final = 8
_ABSENT: Final = "it is not connected"


def list_sites(fleet: FleetService, data: str, known: Iterable[str] = ()) -> list[Worker]:
    """The workers that have the data or may have them, the relays, and those of the `known` names."""
    names, removed = set(known), fleet.list_removed()
    return [
        worker
        for worker in fleet.roster()
        if worker.name not in removed
        if data in worker.data or worker.name in names or not worker.session or not worker.cores
    ]


def ask_sites(
    fleet: FleetService,
    data: str,
    tasks: Iterable[tuple[Worker, Task, SharedBlob]],
    timeout_s: float,
    is_wanted: Callable[[], bool],
) -> SiteAnswers:
    """Give each worker its task as soon as it has no other, and wait for the replies.

    No other thread may give out tasks meanwhile. `is_wanted` is called several times a second.
    """
    answers: SiteAnswers = {}
    outcomes: queue.SimpleQueue[tuple[str, TaskOutcome]] = queue.SimpleQueue()
    waiting, sent = {worker.name: (worker, task, blob) for worker, task, blob in tasks}, dict[str, str]()
    deadline_s = time.monotonic() + timeout_s
    try:
        while (waiting or sent) and time.monotonic() < deadline_s and is_wanted():
            for name, (worker, task, blob) in list(waiting.items()):
                if cause := _find_obstacle(worker, data):
                    answers[name] = {CAUSE: cause}
                elif worker.assignment:
                    continue
                else:
                    sent[name] = task.task_id
                    fleet.assign(worker.node_id, Assignment(task, blob, _deliver_to(outcomes, name)))
                del waiting[name]
            with contextlib.suppress(queue.Empty):
                name, outcome = outcomes.get(timeout=_POLL_S if waiting or sent else 0)
                del sent[name]
                answers |= _read_outcome(name, outcome)
    finally:
        for task_id in set(sent.values()):
            fleet.cancel(task_id)
    answers |= {name: {CAUSE: f"it was busy with another task for {timeout_s:g} s"} for name in waiting}
    return answers | {name: {CAUSE: f"it has not answered within {timeout_s:g} s"} for name in sent}


def read_answers(worker: str, records: RecordDict) -> SiteAnswers:
    """The answer in a worker's reply, or those in a relay's."""
    answers: SiteAnswers = {}
    for key, record in flower.config_records(records).items():
        first, *below = key.split("/")
        if first == SITE and len(below) <= _MAX_DEPTH and all(map(WORKER_NAME.fullmatch, below)):
            answers["/".join([worker, *below])] = dict(record)
    return answers


def _deliver_to(outcomes: queue.SimpleQueue[tuple[str, TaskOutcome]], name: str) -> Callable[[TaskOutcome], None]:
    return lambda outcome: outcomes.put((name, outcome))


def _find_obstacle(worker: Worker, data: str) -> str:
    """A worker that has just joined, or may still reconnect, gets its task when its stream opens."""
    if worker.lost or worker.draining:
        return one_line(worker.refusal, _MAX_CAUSE_CHARS) or _ABSENT
    return f"it does not offer the data {data!r} now" if worker.cores and data not in worker.data else ""


def _read_outcome(name: str, outcome: TaskOutcome) -> SiteAnswers:
    if outcome.content is None:
        cause = _ABSENT if outcome.lost else outcome.error
        return {name: {CAUSE: one_line(cause, _MAX_CAUSE_CHARS)}}
    try:
        return read_answers(name, flower.content_to_records(outcome.content, outcome.blob))
    except DataError as error:
        return {name: {CAUSE: one_line(f"its reply is malformed: {error}", _MAX_CAUSE_CHARS)}}
