"""Workers that broke a rule. They get no more tasks in this run.

An invalid or unrequested result, unrequested chunks, and more than three damaged chunks of one upload count at once.
A result of a withdrawn task counts only the second time, because any worker can be late once. So does an
acknowledgement with an impossible number of bytes.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Mapping

from google.protobuf.message import Message as Payload

from neurofed.events.summary import one_line
from neurofed.v1 import monitor_pb2

_LOG = logging.getLogger(__name__)


class Quarantine:
    """The workers in quarantine, and the reason for each. Thread-safe.

    Args:
        run_id: the run.
        emit: writes an event to the run's log.
    """

    def __init__(self, run_id: str, emit: Callable[[Payload], object]) -> None:
        self.run_id, self._emit = run_id, emit
        self._lock = threading.Lock()
        self._reasons: dict[str, str] = {}

    def __contains__(self, worker: str) -> bool:
        return worker in self._reasons

    def excludes(self, worker: str, run_id: str) -> bool:
        """Whether a worker is in quarantine, and this is the quarantine of that run."""
        return run_id == self.run_id and worker in self

    @property
    def reasons(self) -> dict[str, str]:
        """The reason for each worker, by name. Checkpoints contain it."""
        with self._lock:
            return dict(self._reasons)

    def restore(self, reasons: Mapping[str, str]) -> None:
        """Load the reasons from a checkpoint. Emits no events, because the log already has them."""
        with self._lock:
            self._reasons.update(reasons)

    def add(self, worker: str, round_number: int, reason: str) -> None:
        """Put a worker into quarantine. If it is there already, its first reason stays."""
        with self._lock:
            if worker in self._reasons:
                return
            self._reasons[worker] = one_line(reason)
        _LOG.warning("worker %s is in quarantine: %s", worker, one_line(reason))
        self._emit(monitor_pb2.WorkerQuarantined(name=worker, round=round_number, reason=one_line(reason)))

    def reject_late_result(self, worker: str, origin: tuple[str, int], reason: str) -> None:
        """Emit `ResultRejected` for a result that arrived after its task was withdrawn.

        The worker does not go into quarantine, because any worker can be late once.

        Args:
            worker: the name of the worker that sent the result.
            origin: the run and round of the task. Nothing is emitted for a task of another run.
            reason: one line for people.
        """
        run_id, round_number = origin
        if run_id == self.run_id:
            self._emit(monitor_pb2.ResultRejected(worker=worker, round=round_number, reason=reason))
