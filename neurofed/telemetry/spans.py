"""Makes spans from events, without any library."""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from neurofed.events.merging import RECENT_ROUNDS
from neurofed.events.summary import one_line
from neurofed.v1.fleet_pb2 import Task
from neurofed.v1.monitor_pb2 import Event, ModelEvaluated

AttributeValue = str | int | float

_ROUND_END_EVENTS: Final = frozenset({"round_started", "run_paused", "run_finished", "run_started"})
_TASK_END_EVENTS: Final = frozenset({"result_rejected", "task_failed", "task_withdrawn", "worker_lost"})
_STEP_SPAN_NAMES: Final = {"round_aggregated": "aggregate", "checkpoint_written": "checkpoint"}


@dataclass(frozen=True, slots=True)
class Span:
    """A part of a round that took time.

    Attributes:
        name: kind of work, such as `round` or `train`.
        trace: number of the trace, 128 bits: one for each round.
        number: number of the span, 64 bits.
        parent: number of the span it is a part of; 0 for the round itself.
        start_ns: start time, in nanoseconds since 1970.
        end_ns: end time.
        attributes: details, such as run, round and worker.
        error: why it failed, in one line; empty if it did not fail.
    """

    name: str
    trace: int
    number: int
    parent: int
    start_ns: int
    end_ns: int
    attributes: Mapping[str, AttributeValue] = field(default_factory=dict)
    error: str = ""


@dataclass(slots=True)
class _OpenSpan:
    name: str
    start_ns: int
    attributes: dict[str, AttributeValue]


class _RoundIds(NamedTuple):
    """What tells one attempt at a round from all others, also from those of other runs with the same name."""

    run_id: str
    run_begun_unix_s: float
    round_number: int
    begun_before: int

    @property
    def trace(self) -> int:
        return self._hash(16)

    def derive_span(self, *names: str) -> int:
        """The number of the span with these names. The round's own span has none."""
        return self._hash(8, *names)

    def _hash(self, size_bytes: int, *names: str) -> int:
        digest = hashlib.sha256(repr((*self, *names)).encode()).digest()
        return int.from_bytes(digest[:size_bytes]) or 1  # 0 means that there is none


class RoundSpans:
    """Turns a run's events, in order, into spans.

    A round is one trace. It contains the task of each worker, from sending it to its result; the aggregation, from the
    last update to the new model; the evaluation; and the checkpoint. The evaluation may last longer than the round: the
    workers train the next one meanwhile. Times are from the aggregator's clock.
    """

    def __init__(self) -> None:
        self._run_id = self._workload = ""
        self._begun_unix_s = 0.0
        self._attempts: Counter[int] = Counter()
        self._begun_before = 0
        self._round: _OpenSpan | None = None
        self._round_number = 0
        self._tasks: dict[str, _OpenSpan] = {}
        self._step_ns = 0

    def take(self, event: Event) -> list[Span]:
        """The spans that end with this event."""
        kind, now_ns = str(event.WhichOneof("payload")), int(event.time_unix_s * 1e9)
        ended = self._close_round(now_ns, "interrupted") if kind in _ROUND_END_EVENTS else []
        if kind == "run_submitted":
            self._run_id, self._workload = event.run_submitted.run_id, event.run_submitted.spec.workload
            self._begun_unix_s = self._begun_unix_s or event.time_unix_s
        elif kind == "round_started":
            self._round_number, self._step_ns = event.round_started.round, now_ns
            self._begun_before = self._attempts[self._round_number]
            self._attempts[self._round_number] += 1
            self._attempts.pop(self._round_number - RECENT_ROUNDS, None)
            about: dict[str, AttributeValue] = {"neurofed.workload": self._workload}
            self._round = _OpenSpan("round", now_ns, {**about, "neurofed.workers": len(event.round_started.workers)})
        elif kind == "model_evaluated":
            ended += self._evaluation(event.model_evaluated, now_ns)
        elif self._round:
            ended += self._handle_round_event(kind, getattr(event, kind), now_ns)
        return ended

    @property
    def _ids(self) -> _RoundIds:
        return _RoundIds(self._run_id, self._begun_unix_s, self._round_number, self._begun_before)

    def _handle_round_event(self, kind: str, payload: Any, now_ns: int) -> list[Span]:
        if kind in _STEP_SPAN_NAMES:
            step = self._step(_STEP_SPAN_NAMES[kind], now_ns)
            return [step, *self._close_round(now_ns, "")] if kind == "checkpoint_written" else [step]
        if kind in _TASK_END_EVENTS:
            worker = payload.name if kind == "worker_lost" else payload.worker
            return self._close_task(worker, now_ns, error=payload.reason or kind)
        if getattr(payload, "round", 0) != self._round_number:  # a late update of an earlier round
            return []
        if kind == "task_sent":
            about: dict[str, AttributeValue] = {
                "neurofed.worker": payload.worker,
                "neurofed.bytes_down": payload.bytes_down,
            }
            self._tasks[payload.worker] = _OpenSpan(payload.kind, now_ns, about)
        elif kind == "result_received":
            self._step_ns = now_ns
            return self._close_task(payload.worker, now_ns, bytes_up=payload.bytes_up)
        return []

    def _close_task(self, worker: str, now_ns: int, *, bytes_up: int = 0, error: str = "") -> list[Span]:
        task = self._tasks.pop(worker, None)
        if task is None:
            return []
        span_id = self._ids.derive_span("task", f"{self._run_id}/{self._round_number}/{task.name}/{worker}")
        return [
            self._span(
                task.name, span_id, task.start_ns, now_ns, {**task.attributes, "neurofed.bytes_up": bytes_up}, error
            )
        ]

    def _step(self, name: str, now_ns: int) -> Span:
        start_ns, self._step_ns = self._step_ns, now_ns
        return self._span(name, self._ids.derive_span(name), start_ns, now_ns, {}, "")

    def _evaluation(self, event: ModelEvaluated, end_ns: int) -> list[Span]:
        """The evaluation of a round's model. The next round may have started already."""
        if not self._attempts[event.round]:  # the initial model, or a round of an earlier process
            return []
        ids = self._ids._replace(round_number=event.round, begun_before=self._attempts[event.round] - 1)
        attributes: dict[str, AttributeValue] = {"neurofed.run": self._run_id, "neurofed.round": event.round}
        start_ns = end_ns - int(event.evaluation_s * 1e9)
        if self._round and event.round == self._round_number:  # the round waits for it
            start_ns, self._step_ns = max(start_ns, self._step_ns) if event.evaluation_s else self._step_ns, end_ns
        return [
            Span("evaluate", ids.trace, ids.derive_span("evaluate"), ids.derive_span(), start_ns, end_ns, attributes)
        ]

    def _close_round(self, now_ns: int, error: str) -> list[Span]:
        opened, self._round = self._round, None
        if opened is None:
            return []
        left = [span for worker in list(self._tasks) for span in self._close_task(worker, now_ns, error="no result")]
        trace, span_id = self._ids.trace, self._ids.derive_span()
        attributes = {**opened.attributes, "neurofed.run": self._run_id, "neurofed.round": self._round_number}
        return [*left, Span("round", trace, span_id, 0, opened.start_ns, now_ns, attributes, error)]

    def _span(
        self, name: str, span_id: int, start_ns: int, end_ns: int, attributes: Mapping[str, AttributeValue], error: str
    ) -> Span:
        trace, parent = self._ids.trace, self._ids.derive_span()
        attributes = {**attributes, "neurofed.run": self._run_id, "neurofed.round": self._round_number}
        return Span(name, trace, span_id, parent, start_ns, max(start_ns, end_ns), attributes, one_line(error))


def work_span(task: Task, worker: str, start_ns: int, end_ns: int, error: str = "") -> Span:
    """The span of a task on the worker, by the worker's clock.

    Args:
        task: the task. Its id is `RUN/ROUND/KIND/WORKER`.
        worker: this worker.
        start_ns: start time, in nanoseconds since 1970.
        end_ns: end time.
        error: why it failed; empty if it did not fail.
    """
    ids = _RoundIds(task.run_id, task.run_begun_unix_s, task.round, task.begun_before)
    attributes: dict[str, AttributeValue] = {
        "neurofed.worker": worker,
        "neurofed.run": task.run_id,
        "neurofed.round": task.round,
    }
    span_id, parent = ids.derive_span("work", task.task_id), ids.derive_span("task", task.task_id)
    return Span("work", ids.trace, span_id, parent, start_ns, max(start_ns, end_ns), attributes, one_line(error))
