"""One open stream of a worker: it sends and receives frames, and knows which tasks were announced on it."""

from __future__ import annotations

import asyncio
import enum
from collections import deque
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

import grpc

from neurofed.errors import DataError
from neurofed.transport.framing import Frame
from neurofed.transport.transfer import WINDOW_BYTES, Outbox, SendWindow
from neurofed.v1 import fleet_pb2
from server.fleet.flow_control import FlowControl, UploadWindow

WorkerFrame = Frame[fleet_pb2.WorkRequest]
Context = grpc.aio.ServicerContext[Any, Any]
"""gRPC's context of the stream. Responses are written as bytes."""

_MAX_QUEUED_FRAMES = 1000
"""The most frames that may wait for a worker that does not read its stream."""
_MAX_REMEMBERED_TASKS = 16


class ResultState(enum.Enum):
    """The state of a task on a stream when a result for it arrives."""

    UNKNOWN = enum.auto()
    """The task was not announced on this stream, so the result breaks a rule."""
    AWAITED = enum.auto()
    """The task was announced, and this is its first result."""
    OFFERED = enum.auto()
    """The task already has a result, so another one breaks a rule."""
    WITHDRAWN = enum.auto()
    """The task was withdrawn while the result was on its way. A second result breaks a rule."""


@dataclass(slots=True)
class _AnnouncedTask:
    run_id: str
    round_number: int
    state: ResultState


@dataclass(frozen=True, slots=True)
class _PendingChunk:
    """A chunk that waits to be sent. Its frame is made when it is sent, so that it takes no memory until then.

    Attributes:
        offset: the position of the chunk in the blob.
        make: makes the frame of the chunk at an offset.
    """

    offset: int
    make: Callable[[int], bytes]


class WorkStream:
    """One open stream of a worker.

    Args:
        context: gRPC's context of the stream.
        flow_control: limits the chunks in transit.
        silence_s: the stream is dead after this time without a frame from the worker.
    """

    def __init__(self, context: Context, flow_control: FlowControl, silence_s: float) -> None:
        self._context, self._flow_control, self._silence_s = context, flow_control, silence_s
        self._outbox: Outbox[bytes | _PendingChunk] = Outbox()
        self._tasks: dict[str, _AnnouncedTask] = {}
        self._stray_bytes = 0
        self.uploading = ""
        """The task whose result is being uploaded on this stream, or an empty string."""
        self._upload: UploadWindow | None = None
        self._in_transit: deque[tuple[int, Callable[[], None]]] = deque()
        """Chunks on their way to the worker: the offset of each, and a function to call when it has arrived."""

    # -- out

    def send(self, frame: fleet_pb2.WorkResponse) -> None:
        """Send a frame. It goes before all chunks that wait."""
        self._outbox.put(frame.SerializeToString())

    def announce(self, task: fleet_pb2.Task, size_bytes: int, chunk: Callable[[int], bytes]) -> int:
        """Announce a task to the worker. The task's chunks are sent when the worker requests them.

        Args:
            task: the task.
            size_bytes: the size of its blob.
            chunk: makes the frame of the chunk at an offset.

        Returns:
            The size of the announcement in bytes.
        """
        frame = fleet_pb2.WorkResponse(task=task).SerializeToString()
        self._tasks.pop(task.task_id, None)
        self._tasks[task.task_id] = _AnnouncedTask(task.run_id, task.round, ResultState.AWAITED)
        while len(self._tasks) > _MAX_REMEMBERED_TASKS:
            self._tasks.pop(next(iter(self._tasks)))
        self._release_chunks()
        self._outbox.announce(frame, SendWindow(task.task_id, size_bytes), lambda offset: _PendingChunk(offset, chunk))
        return len(frame)

    def acknowledge(self, received: fleet_pb2.Received) -> bool:
        """Record how much of the task's blob the worker has received.

        Returns:
            True if the worker has the whole blob.

        Raises:
            DataError: if the worker cannot have received that much.
        """
        complete = self._outbox.acknowledge(received)
        self._release_chunks(received.offset)
        return complete

    def _release_chunks(self, offset: int | None = None) -> None:
        """Release the chunks before `offset`, because they have arrived. Without an offset, release all chunks."""
        while self._in_transit and (offset is None or self._in_transit[0][0] < offset):
            _, release = self._in_transit.popleft()
            release()

    def withdraw(self, task_id: str) -> None:
        """Withdraw a task."""
        self._close(task_id, ResultState.WITHDRAWN)
        self.send(fleet_pb2.WorkResponse(cancel=fleet_pb2.Cancel(task_id=task_id)))

    def send_verdict(self, task_id: str, accepted: bool, reason: str = "") -> None:
        """Send the worker the verdict on its result: accepted, or refused with a reason."""
        self._close(task_id, ResultState.OFFERED)
        verdict = fleet_pb2.Verdict(task_id=task_id, accepted=accepted, reason=reason)
        self.send(fleet_pb2.WorkResponse(verdict=verdict))

    async def write(self) -> None:
        """Send the frames and chunks that wait. Runs until it is cancelled or the stream breaks."""
        try:
            while True:
                frame = await self._outbox.get()
                if isinstance(frame, _PendingChunk):
                    self._in_transit.append((frame.offset, await self._flow_control.acquire_download()))
                    frame = frame.make(frame.offset)
                await self._context.write(frame)
                del frame  # else a chunk of each worker stays in memory while there is nothing to send
        finally:
            self._release_chunks()

    # -- in

    async def frames(self) -> AsyncIterator[WorkerFrame]:
        """Yield the worker's frames until it ends the stream.

        Raises:
            TimeoutError: if no frame arrives for `silence_s` seconds.
            DataError: if the worker does not read its stream, so that too many frames wait for it.
        """
        while True:
            frame: object = await asyncio.wait_for(self._context.read(), self._silence_s)
            if not isinstance(frame, Frame):  # grpc.aio.EOF
                return
            yield frame
            del frame  # else a chunk of each worker stays in memory until the next frame arrives
            if len(self._outbox) > _MAX_QUEUED_FRAMES:
                raise DataError(f"the worker does not read its stream: {len(self._outbox)} frames are unread")

    def origin(self, task_id: str) -> tuple[str, int]:
        """The run and round of a task. If the task was not announced on this stream: an empty name and round 0."""
        announced = self._tasks.get(task_id)
        return (announced.run_id, announced.round_number) if announced else ("", 0)

    def record_result(self, task_id: str) -> ResultState:
        """Record that the worker announces a result for a task, and return the task's state before that."""
        self._stray_bytes = 0
        announced = self._tasks.get(task_id)
        if announced is None:
            return ResultState.UNKNOWN
        state, announced.state = announced.state, ResultState.OFFERED
        if state is ResultState.AWAITED:
            self.uploading = task_id
        return state

    def await_blob(self, arrived_bytes: int, size_bytes: int) -> None:
        """Request the announced result, beginning with the first byte that has not arrived yet."""
        self._upload = UploadWindow(arrived_bytes, size_bytes, partial(self._send_grant, self.uploading))
        self._flow_control.open(self._upload)

    def arrive(self, size_bytes: int) -> None:
        """Record that a chunk of the result has arrived.

        Raises:
            DataError: if the chunk was not requested.
        """
        if self._upload is None:
            raise DataError("the worker sent a chunk before it was requested")
        self._flow_control.arrive(self._upload, size_bytes)

    def close(self) -> None:
        """End the upload: the result has arrived, its task was withdrawn, or the stream has ended."""
        if self._upload:
            self._flow_control.close(self._upload)
        self._upload, self.uploading = None, ""

    def discard_chunk(self, size_bytes: int) -> None:
        """Ignore a chunk of a result that is not needed any more. It was in transit when its task ended.

        Raises:
            DataError: if there are more such bytes than can have been in transit.
        """
        self._stray_bytes += size_bytes
        if self._stray_bytes > WINDOW_BYTES:
            raise DataError(f"the worker sent {self._stray_bytes} bytes that were not requested")

    def _close(self, task_id: str, state: ResultState) -> None:
        self._outbox.withdraw(task_id)
        if (announced := self._tasks.get(task_id)) and announced.state is ResultState.AWAITED:
            announced.state = state
        if self.uploading == task_id:
            self.close()

    def _send_grant(self, task_id: str, offset: int, limit: int) -> None:
        received = fleet_pb2.Received(task_id=task_id, offset=offset, limit=limit)
        self.send(fleet_pb2.WorkResponse(received=received))
