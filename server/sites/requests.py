"""The requests for scores at the sites. The queue's thread answers them between rounds, when no worker trains.

Only that thread gives out tasks, so a request cannot displace a worker's update. A request uses the evaluation task of
a run, but only reads the worker's history of trained examples.
"""

from __future__ import annotations

import queue
import secrets
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import CancelledError, Future, wait
from typing import NamedTuple

from neurofed import flower
from neurofed.errors import ConfigError, RunStateError
from neurofed.transport.record_names import EVALUATE, ON_REQUEST
from neurofed.v1.control_pb2 import ScoreSitesResponse
from neurofed.v1.fleet_pb2 import Task
from server.fleet.service import FleetService
from server.fleet.workers import SharedBlob, Worker
from server.sites.asking import SiteAnswers, ask_sites, list_sites
from server.sites.models import StoredModel, create_task
from server.sites.rows import build_table

MAX_TIMEOUT_S = 86400.0


class _Request(NamedTuple):
    models: Sequence[StoredModel]
    data: str
    timeout_s: float
    answers: Future[list[SiteAnswers]]


class SiteRequests:
    """Hands requests from any thread to the one that gives the workers their tasks.

    Args:
        fleet: the workers.
        wake: tells that thread of a new request.
    """

    def __init__(self, fleet: FleetService, wake: Callable[[], None]) -> None:
        self._fleet, self._wake = fleet, wake
        self._requests: queue.SimpleQueue[_Request] = queue.SimpleQueue()

    @property
    def is_waiting(self) -> bool:
        """Whether a request waits for `answer`."""
        return not self._requests.empty()

    def score(self, models: Sequence[StoredModel], data: str, timeout_s: float) -> ScoreSitesResponse:
        """Wait for the scores of some models.

        Raises:
            ConfigError: if no worker has the data.
            RunStateError: if a run keeps the workers for longer than `timeout_s`, or the aggregator ends.
        """
        if not 0 < timeout_s <= MAX_TIMEOUT_S:
            raise ConfigError(f"--timeout-s: expected more than 0 and at most {MAX_TIMEOUT_S:g}, got {timeout_s:g}")
        request = _Request(models, data, timeout_s, Future())
        self._requests.put(request)
        self._wake()
        wait([request.answers], timeout_s)
        request.answers.cancel()  # it has no effect once the workers are asked
        try:
            answers = request.answers.result()
        except CancelledError:
            raise RunStateError(
                f"the workers were not free within {timeout_s:g} s, because a run is in a round or waits for workers: "
                "raise --timeout-s, or pause that run"
            ) from None
        if not any(answers):
            raise ConfigError(f"--data: no worker offers the data {data!r}; see `neurofed workers`")
        return build_table(data, models, answers)

    def answer(self, is_wanted: Callable[[], bool]) -> None:
        """Answer the requests that wait now. Later ones wait for the next call, so that a run goes on."""
        for _ in range(self._requests.qsize()):
            request = self._requests.get()
            if not request.answers.set_running_or_notify_cancel():
                continue
            try:
                answers = self._ask(request, is_wanted)
                if not is_wanted():
                    raise RunStateError("the aggregator or its run was stopped before the workers answered: try again")
                request.answers.set_result(answers)
            except Exception as error:  # it is the caller's, and must not end a run
                request.answers.set_exception(error)

    def _ask(self, request: _Request, is_wanted: Callable[[], bool]) -> list[SiteAnswers]:
        known = {name for model in request.models if model.run.spec.data == request.data for name in model.workers}
        workers = list_sites(self._fleet, request.data, known)
        tasks = (_create_tasks(request, index, workers) for index in range(len(request.models)))
        return [ask_sites(self._fleet, request.data, of_model, request.timeout_s, is_wanted) for of_model in tasks]


def _create_tasks(
    request: _Request, index: int, workers: Sequence[Worker]
) -> Iterator[tuple[Worker, Task, SharedBlob]]:
    run, shared_blob = request.models[index].run, None
    for worker in workers:
        content, blob = flower.records_to_content(create_task(request.models, index, worker.name, request.timeout_s))
        shared_blob = shared_blob or SharedBlob(blob)
        task = Task(task_id=f"{run.run_id}/{ON_REQUEST}/{secrets.token_hex(8)}", run_id=run.run_id, kind=EVALUATE)
        task.content.CopyFrom(content)
        task.run_begun_unix_s = run.started_unix_s
        yield worker, task, shared_blob
