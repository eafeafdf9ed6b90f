"""Runs a worker's tasks one at a time, and keeps each result until the aggregator has accepted or refused it."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field

from neurofed.errors import NeuroFedError
from neurofed.events.summary import MAX_MESSAGE_CHARS
from neurofed.transport.buffers import Buffer, Rope
from neurofed.v1 import fleet_pb2, records_pb2

_LOG = logging.getLogger(__name__)
_PROGRESS_INTERVAL_S = 0.2


class TaskCancelled(Exception):  # noqa: N818 (not an error: the aggregator decided it)
    """The aggregator withdrew the task."""


@dataclass(slots=True)
class RunningTask:
    """A task in progress. Only its reports run in the task's thread; everything else runs in the event loop's.

    Attributes:
        task: the aggregator's message.
        blob: the bytes of the task's arrays.
        node_id: Flower's number of this worker.
        cancelled: True after the aggregator has withdrawn the task.
        progress: the newest progress that has not been sent yet.
        transfers: set by a relay while it exchanges data with its own workers. Each report says so.
    """

    task: fleet_pb2.Task
    blob: Buffer
    node_id: int
    cancelled: bool = False
    progress: fleet_pb2.Progress | None = None
    transfers: bool = False
    _reported_s: float = 0.0
    _steps: tuple[int, int, Mapping[str, float]] = field(default_factory=lambda: (0, 0, {}))
    _features: tuple[int, int] | None = None

    def report(self, done: int, steps: int, metrics: Mapping[str, float]) -> None:
        """Report progress, at most every 0.2 s.

        Args:
            done: number of finished steps.
            steps: number of all steps.
            metrics: the current metrics.

        Raises:
            TaskCancelled: if the task was withdrawn.
        """
        self._steps = done, steps, metrics
        self._publish(at_once=done == steps)

    def report_features(self, position: tuple[int, int] | None) -> None:
        """Like `report`, for the numbers of examples with features and of all examples. None ends the preparation."""
        is_other_phase = (position is None) != (self._features is None)
        self._features = position
        if position or is_other_phase:
            self._publish(at_once=is_other_phase)

    def _publish(self, *, at_once: bool) -> None:
        """Each report has steps and features, because a newer one replaces one that was not sent."""
        if self.cancelled:
            raise TaskCancelled(self.task.task_id)
        now_s = time.monotonic()
        if at_once or now_s - self._reported_s >= _PROGRESS_INTERVAL_S:
            done, steps, metrics = self._steps
            self._reported_s = now_s
            progress = fleet_pb2.Progress(task_id=self.task.task_id, step=done, steps=steps, values=metrics)
            progress.transfers = self.transfers
            if position := self._features:
                progress.features.CopyFrom(fleet_pb2.FeatureProgress(done=position[0], total=position[1]))
            self.progress = progress


@dataclass(frozen=True, slots=True)
class FinishedTask:
    """A result that the aggregator has not yet accepted or refused.

    Attributes:
        task: the task.
        result: the message that announces the result.
        blob: the bytes of the result's arrays.
    """

    task: fleet_pb2.Task
    result: fleet_pb2.Result
    blob: Buffer | Rope = b""


TaskReply = tuple[records_pb2.Content, Buffer | Rope]
"""The records of a task's result, and the bytes of their arrays."""
Execute = Callable[[RunningTask], TaskReply]


class TaskRunner:
    """Runs tasks one at a time in a thread. All methods must be called in the same event loop.

    Args:
        execute: does a task. If it raises an exception, the result is an error.
        done: called with each result.
        prepare: awaited before `execute`. An exception has the same effect.
    """

    def __init__(
        self,
        execute: Execute,
        done: Callable[[FinishedTask], None],
        prepare: Callable[[RunningTask], Awaitable[None]] | None = None,
    ) -> None:
        self._execute = execute
        self._done = done
        self._prepare = prepare
        self._running: RunningTask | None = None
        self._finished: FinishedTask | None = None
        self._waiting: set[asyncio.Task[None]] = set()
        self._one_at_a_time = asyncio.Lock()
        self.busy = asyncio.Event()
        """Set while a task is running."""

    def has_task_id(self, task_id: str) -> bool:
        """True if a task with this id is running, or its result is kept."""
        return any(job is not None and job.task.task_id == task_id for job in (self._running, self._finished))

    def has_same_work(self, task: fleet_pb2.Task) -> bool:
        """True if a task with the same work is running, or its result is kept."""
        return any(job is not None and _is_same_work(job.task, task) for job in (self._running, self._finished))

    def finished(self, task: fleet_pb2.Task) -> FinishedTask | None:
        """The result of a task with the same work, if it is kept."""
        return self._finished if self._finished and _is_same_work(self._finished.task, task) else None

    def progress(self) -> fleet_pb2.Progress | None:
        """The newest progress since the last call; None if there is none."""
        if self._running is None or self._running.progress is None:
            return None
        progress = self._running.progress
        self._running.progress = None
        return progress

    def begin(self, running: RunningTask) -> None:
        """Start a task. It replaces the running task and the kept result."""
        self.abandon()
        self._running = running
        self._finished = None
        self.busy.set()
        job = asyncio.create_task(self._run(running))
        self._waiting.add(job)
        job.add_done_callback(self._waiting.discard)

    def fail(self, task: fleet_pb2.Task, reason: str) -> None:
        """Make an error the result of a task that cannot be started."""
        self.abandon()
        self._finish(FinishedTask(task, _error_result(task, reason)))

    def cancel(self, task_id: str) -> None:
        """Cancel a withdrawn task, and drop its result. If it is running, it ends at its next step."""
        self.forget(task_id)
        if self._running and self._running.task.task_id == task_id:
            self.abandon()

    def forget(self, task_id: str) -> None:
        """Drop the result of a task."""
        if self._finished and self._finished.task.task_id == task_id:
            self._finished = None

    def abandon(self) -> None:
        """Cancel the running task. It ends at its next step."""
        if self._running:
            self._running.cancelled = True
            self._running = None
            self.busy.clear()

    async def _run(self, running: RunningTask) -> None:
        task = running.task
        try:
            async with self._one_at_a_time:  # a cancelled task holds it until its next step
                if self._prepare and not running.cancelled:
                    await self._prepare(running)
                if running.cancelled:
                    return
                content, blob = await asyncio.to_thread(self._execute, running)
            finished = FinishedTask(task, fleet_pb2.Result(task_id=task.task_id, content=content), blob)
        except Exception as error:
            if running.cancelled:
                return
            is_expected = isinstance(error, NeuroFedError)  # its text says all
            _LOG.error("task %s failed: %s", task.task_id, error, exc_info=not is_expected)
            reason = str(error) if is_expected else f"{type(error).__name__}: {error}"
            finished = FinishedTask(task, _error_result(task, reason))
        if self._running is running:
            self._running = None
            self.busy.clear()
            self._finish(finished)

    def _finish(self, finished: FinishedTask) -> None:
        self._finished = finished
        self._done(finished)


def _is_same_work(task: fleet_pb2.Task, other: fleet_pb2.Task) -> bool:
    """True if both tasks have the same result: they may differ only in how often their round was restarted."""
    comparable = fleet_pb2.Task()
    comparable.CopyFrom(other)
    comparable.begun_before = task.begun_before
    return task == comparable


def _error_result(task: fleet_pb2.Task, reason: str) -> fleet_pb2.Result:
    return fleet_pb2.Result(task_id=task.task_id, error=fleet_pb2.TaskError(reason=reason[:MAX_MESSAGE_CHARS]))
