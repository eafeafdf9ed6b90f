"""The workers of a run, for exchanges of messages other than a round's training."""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass

from flwr.app import Error, Message, RecordDict
from flwr.serverapp import Grid
from google.protobuf.message import Message as Payload

from neurofed import flower
from neurofed.errors import UpdateError
from neurofed.events.summary import one_line
from neurofed.v1 import monitor_pb2
from server.fleet.quarantine import Quarantine
from server.rounds.assignments import TaskAssigner
from server.rounds.grid import BaseGrid

ReplyHandler = Callable[[int, RecordDict], None]
"""Takes a node and its reply. Raises `UpdateError` if the reply is invalid."""


@dataclass(frozen=True, slots=True)
class WorkerPool:
    """The workers of a run.

    Attributes:
        grid: reaches them.
        assigner: knows their names and partitions.
        quarantine: gets those whose replies are invalid.
        emit: writes an event to the run's log.
        timeout_s: the time limit of a message.
        on_error: gets the name of a worker that has replied with an error, and that error.
    """

    grid: Grid
    assigner: TaskAssigner
    quarantine: Quarantine
    emit: Callable[[Payload], object]
    timeout_s: float
    on_error: Callable[[str, Error], None] | None = None

    def list_workers(self) -> set[str]:
        """The workers that the run counts on, also those that are away."""
        names = set(self.assigner.partitions.by_worker)
        return names - self.list_departed(names)

    def list_departed(self, names: Collection[str]) -> set[str]:
        """Those of these workers that the run does not wait for: removed, forgotten or quarantined ones."""
        unlisted = self.grid.list_unlisted(names) if isinstance(self.grid, BaseGrid) else set()
        return unlisted | {name for name in names if name in self.quarantine}

    def list_removed(self, names: Collection[str]) -> set[str]:
        """Those that an operator has removed, and so has given up their classes."""
        return self.grid.list_removed(names) if isinstance(self.grid, BaseGrid) else set()

    def accept(self, round_number: int, reply: Message, handle: ReplyHandler, failures: list[str]) -> bool:
        """Pass a reply to `handle`, and return whether it is valid. If not, the reason is added to `failures`."""
        node_id = reply.metadata.src_node_id
        name = self.assigner.worker_name(node_id)
        if reply.has_error():
            if self.on_error:
                self.on_error(name, reply.error)
            if reason := flower.get_failure_reason(reply):
                failures.append(one_line(f"{name}: {reason}"))
            return False
        try:
            handle(node_id, reply.content)
        except UpdateError as error:
            reason = one_line(str(error))
            self.emit(monitor_pb2.ResultRejected(worker=name, round=round_number, reason=reason))
            self.quarantine.add(name, round_number, reason)
            failures.append(f"{name}: {reason}")
            return False
        return True
