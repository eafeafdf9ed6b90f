"""Handles a worker's frames: each one reports on the worker's task, or brings a part of its result."""

from __future__ import annotations

import math
from collections.abc import Iterable
from functools import partial
from typing import Protocol

from google.protobuf.message import Message as Payload

from neurofed.errors import DamagedError, DataError, StorageError
from neurofed.events.summary import one_line
from neurofed.transport.record_names import HAND_OUT
from neurofed.v1 import fleet_pb2, monitor_pb2
from server.fleet.quarantine import Quarantine
from server.fleet.stream import Incoming, Standing, WorkStream
from server.fleet.workers import Assignment, Outcome, Worker

_MAX_VALUES, _MAX_NAME = 64, 100
_MAX_REASON = 500
_MAX_TASK_ID = 500
_PROGRESS_INTERVAL_S = 0.05
"""More frequent reports of progress are dropped. Workers send fewer, and nobody can read more."""


class Fleet(Protocol):
    """The part of the fleet service that handling a frame needs."""

    quarantine: Quarantine

    def tell(self, payload: Payload) -> None:
        """Emit an event."""

    def offered(self, worker: Worker, offers: Iterable[fleet_pb2.DataOffer]) -> None:
        """Replace a worker's data offers."""


def announce(stream: WorkStream, assignment: Assignment) -> None:
    """Announce a task on a stream. The task's chunks are sent when the worker requests them."""
    task, parcel = assignment.task, assignment.parcel
    assignment.bytes_down += stream.announce(task, parcel.size_bytes, partial(_counted_chunk, assignment))


def _counted_chunk(assignment: Assignment, offset: int) -> bytes:
    frame = assignment.parcel.frame(offset)
    assignment.bytes_down += len(frame)
    return frame


def handle(fleet: Fleet, worker: Worker, stream: WorkStream, frame: Incoming) -> None:
    """Handle a frame of a worker. A frame that breaks a rule ends the worker's task, but not its stream.

    Raises:
        DataError: if the stream must end, so that both sides start again. Either a chunk was damaged, or an
            acknowledgement cannot be true. The latter can happen once to any worker, if its acknowledgement was on its
            way when the same task was announced again.
    """
    request, kind = frame.message, frame.kind
    if worker.assignment and kind != "heartbeat":
        worker.assignment.moved_s = worker.last_seen_s
    match kind:
        case "heartbeat":
            # The total grows during a pause. The first heartbeat of a process has no earlier one to compare with.
            worker.resting = worker.facts.cpu_s > 0 and request.heartbeat.rested_s > worker.facts.rested_s
            worker.facts = request.heartbeat
            worker.leaving = request.heartbeat.leaving
            if request.heartbeat.HasField("data"):
                fleet.offered(worker, request.heartbeat.data.offers)
        case "progress":
            _progress(fleet, worker, request.progress)
        case "received":
            _received(fleet, worker, stream, request.received)
        case "result" | "chunk":
            _upload(fleet, worker, stream, frame)


def tell_sent(fleet: Fleet, worker: Worker) -> None:
    """Emit `TaskSent` with the bytes that were sent for the worker's task since the last such event."""
    assignment = worker.assignment
    if assignment and assignment.bytes_down:
        task, bytes_down = assignment.task, assignment.bytes_down
        assignment.bytes_down = 0
        fleet.tell(monitor_pb2.TaskSent(worker=worker.name, round=task.round, kind=task.kind, bytes_down=bytes_down))


def _progress(fleet: Fleet, worker: Worker, progress: fleet_pb2.Progress) -> None:
    """Emit `TaskProgress`. A report is dropped if it is malformed, too long or too soon after the last one."""
    assignment = worker.assignment
    if assignment is None or assignment.task.task_id != progress.task_id or not 0 <= progress.step <= progress.steps:
        return
    if len(progress.values) > _MAX_VALUES or any(len(name) > _MAX_NAME for name in progress.values):
        return
    if worker.last_seen_s - worker.told_s < _PROGRESS_INTERVAL_S:
        return
    worker.told_s = worker.last_seen_s
    values = {name: value for name, value in progress.values.items() if math.isfinite(value)}
    fleet.tell(
        monitor_pb2.TaskProgress(
            worker=worker.name, round=assignment.task.round, step=progress.step, steps=progress.steps, values=values
        )
    )


def _received(fleet: Fleet, worker: Worker, stream: WorkStream, received: fleet_pb2.Received) -> None:
    try:
        whole = stream.acknowledge(received)
    except DataError as error:
        if worker.assignment and not worker.assignment.misread:
            worker.assignment.misread = True
            raise
        refuse(fleet, worker, stream, received.task_id, str(error))
        return
    if whole:
        tell_sent(fleet, worker)


def _upload(fleet: Fleet, worker: Worker, stream: WorkStream, frame: Incoming) -> None:
    """Handle the announcement of a result, or the next chunk of it."""
    request = frame.message
    task_id = (request.result.task_id or stream.uploading)[:_MAX_TASK_ID]
    try:
        if request.HasField("result"):
            _start_upload(fleet, worker, stream, frame)
        elif frame.chunk and stream.uploading:
            stream.arrive(worker.intake.add(frame.chunk, frame.size_bytes))
        elif frame.chunk:
            stream.stray(len(frame.chunk.data))
        if delivery := worker.intake.take():
            settle(worker, Outcome(task_id, delivery.result.content, delivery.blob, delivery.bytes_up))
    except DamagedError:
        raise
    except DataError as error:
        refuse(fleet, worker, stream, task_id, str(error))
    except OSError as error:
        fault = StorageError(
            f"expected the disk to take the update of {worker.name}, got: {error.strerror}: make room, then resume"
        )
        settle(worker, Outcome(task_id, error="the aggregator has no room for the update", fault=fault))


def _start_upload(fleet: Fleet, worker: Worker, stream: WorkStream, frame: Incoming) -> None:
    """Check a result without its blob, and request the blob. A result with an error ends the task.

    Raises:
        DataError: if the result breaks a rule.
    """
    result, assignment = frame.message.result, worker.assignment
    standing = stream.offer(result.task_id)
    if standing is Standing.WITHDRAWN:  # no fault of the worker, so it does not go into quarantine
        reason = "too late: the task had been withdrawn"
        stream.judge(result.task_id, accepted=False, reason=reason)
        if f"/{HAND_OUT}/" not in result.task_id:  # that is no update, and belongs to no round
            fleet.quarantine.late(worker.name, stream.origin(result.task_id), reason)
        return
    if standing is Standing.OFFERED:
        raise DataError(f"expected one result for {_shown(result)}, got another")
    if standing is Standing.UNKNOWN or assignment is None:
        raise DataError(f"expected a result for the current task, got one for {_shown(result)}")
    if result.WhichOneof("outcome") != "content":
        reason = result.error.reason[:_MAX_REASON] or "the worker gave no reason"
        settle(worker, Outcome(result.task_id, error=reason))
        return
    arrived_bytes = worker.intake.open(assignment.task, result, frame.size_bytes)
    stream.await_blob(arrived_bytes, result.content.blob.size_bytes)


def settle(worker: Worker, outcome: Outcome) -> None:
    """End a worker's task: send the worker a verdict, and deliver the outcome to the caller of `assign`."""
    assignment, worker.assignment = worker.assignment, None
    worker.intake.drop()
    if worker.stream:
        worker.stream.judge(outcome.task_id, accepted=not outcome.rejected, reason=outcome.error)
    if assignment:
        assignment.deliver(outcome)


def refuse(fleet: Fleet, worker: Worker, stream: WorkStream, task_id: str, reason: str) -> None:
    """Refuse what a worker sent, end its task and put it into quarantine."""
    reason, (_, round_number) = one_line(reason), stream.origin(task_id)
    fleet.quarantine.add(worker.name, round_number, reason)
    current = worker.assignment.task.task_id if worker.assignment else ""
    if task_id != current:
        stream.judge(task_id, accepted=False, reason=reason)
    if current:
        settle(worker, Outcome(current, error=reason, rejected=True))


def _shown(result: fleet_pb2.Result) -> str:
    return repr(result.task_id[:_MAX_NAME])
