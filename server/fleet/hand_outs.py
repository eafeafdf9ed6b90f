"""Sends hand-outs, the tasks that only bring a deployed model, and remembers which worker has got which model.

Aggregators and relays both use this module. A relay decides nothing about models: its aggregator treats it as one
worker that predicts, and it passes on what it gets.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Hashable
from functools import partial

from neurofed.events.summary import one_line
from neurofed.v1.fleet_pb2 import Task
from server.fleet.service import FleetService
from server.fleet.workers import Assignment, SharedBlob, TaskOutcome, Worker

_LOG = logging.getLogger(__name__)


class HandOuts:
    """The hand-outs of an aggregator or a relay. Each session of a worker gets each model once.

    Attributes:
        ended: set whenever a hand-out ends.
    """

    def __init__(self, fleet: FleetService) -> None:
        self._fleet = fleet
        self._sent: dict[tuple[str, str], tuple[str, Hashable]] = {}
        """By worker and data name: the worker's sessions, and the model."""
        self._open: dict[str, Assignment] = {}
        """The hand-outs that have not ended, by worker."""
        self.ended = threading.Event()

    def list_receivers(self, data: str) -> list[Worker]:
        """The connected workers that predict with the model of a data name."""
        return [one for one in self._fleet.workers() if one.serves and one.connected and data in one.model_names]

    def lacks(self, worker: Worker, data: str, model: Hashable) -> bool:
        """Whether a worker still has to be sent a model."""
        return self._sent.get((worker.name, data)) != (worker.serving_sessions, model)

    def is_idle(self, worker: Worker) -> bool:
        """Whether a worker can take a hand-out now."""
        return not worker.assignment and worker.name not in self._open

    def find_open(self, worker: Worker) -> Assignment | None:
        """The hand-out of a worker that has not ended."""
        return self._open.get(worker.name)

    def forget(self, worker: Worker, data: str) -> None:
        """Take note that another task may replace the model of a worker."""
        self._sent.pop((worker.name, data), None)
        worker.model_problems.pop(data, None)

    def settle(self, worker: Worker, data: str, model: Hashable) -> None:
        """Count a model as sent. Call it before `send`, and for a model that the worker cannot or must not get."""
        self._sent[worker.name, data] = worker.serving_sessions, model

    def send(self, worker: Worker, data: str, task: Task, blob: SharedBlob) -> None:
        """Give an idle worker a hand-out, and do not wait for it."""
        worker.model_problems.pop(data, None)
        assignment = Assignment(task, blob, partial(self._end_task, worker, data, task.run_id))
        self._open[worker.name] = assignment
        self._fleet.assign(worker.node_id, assignment)

    def _end_task(self, worker: Worker, data: str, run_id: str, outcome: TaskOutcome) -> None:
        """Called in the event loop. A hand-out that did not arrive is repeated; one that failed is not."""
        if outcome.lost:
            self._sent.pop((worker.name, data), None)
        elif outcome.error:
            text = one_line(f"cannot use the model of run {run_id}, and keeps any that it has: {outcome.error}", 400)
            worker.model_problems[data] = text
            _LOG.warning("worker %s %s", worker.name, text)
        del self._open[worker.name]
        self.ended.set()
