"""Live traces of rounds. They are on with the environment variable NEUROFED_TRACES=otlp."""

from __future__ import annotations

import atexit
import functools
import itertools
import os
import time
from collections.abc import Callable
from typing import Any, Final, TypeVar

from neurofed.errors import ConfigError
from neurofed.events.log import EventLog
from neurofed.telemetry.spans import RoundSpans, work_span
from neurofed.v1.monitor_pb2 import Event, Snapshot

TRACES_VARIABLE: Final = "NEUROFED_TRACES"
"""`otlp` switches traces on. OTEL_EXPORTER_OTLP_ENDPOINT has the collector's address."""

_R = TypeVar("_R")


def trace_run(log: EventLog) -> None:
    """If traces are on, send the spans of each round when they end.

    Args:
        log: the run's events.

    Raises:
        ConfigError: if NEUROFED_TRACES has another value, or the extra is missing.
    """
    if not _is_tracing_on() or log.closed:
        return
    sender, rounds = _get_sender("neurofed-aggregator"), RoundSpans()
    for event in itertools.chain(itertools.islice(log.read(), 1), log.read(_find_recent_seq(log.summary()[0]))):
        rounds.take(event)

    def on_event(event: Event) -> None:
        for span in rounds.take(event):
            sender.send(span)

    log.subscribe(on_event)


def _find_recent_seq(recent: Snapshot) -> int:
    """The number of the event before the first attempt at the last rounds. Only those can be repeated."""
    first_round = recent.rounds[0].round if recent.rounds else 0
    attempts = (view for view in (*recent.undone, *recent.rounds) if view.round >= first_round)
    return max(1, min((view.started_seq - 1 for view in attempts), default=1))


def trace_work(execute: Callable[[Any], _R], worker: str) -> Callable[[Any], _R]:
    """If traces are on, send each task of a worker as a span below the aggregator's.

    Args:
        execute: does a task; its argument has the `Task` as its `task`.
        worker: the worker's name.

    Returns:
        A function that does the same.

    Raises:
        ConfigError: as for `trace_run`.
    """
    if not _is_tracing_on():
        return execute
    sender = _get_sender("neurofed-worker")

    @functools.wraps(execute)
    def execute_and_trace(running: Any) -> _R:
        task, start_ns, error = running.task, time.time_ns(), ""
        try:
            return execute(running)
        except BaseException as raised:
            error = f"{type(raised).__name__}: {raised}"
            raise
        finally:
            sender.send(work_span(task, worker, start_ns, time.time_ns(), error))

    return execute_and_trace


def _is_tracing_on() -> bool:
    value = os.environ.get(TRACES_VARIABLE, "")
    if value not in ("", "otlp"):
        raise ConfigError(f"{TRACES_VARIABLE}: expected otlp or an empty value, got {value!r}")
    return bool(value)


@functools.cache
def _get_sender(service: str) -> Any:
    """The sender of this process. The remaining spans are sent when the process ends."""
    from neurofed.telemetry.otlp import SpanSender

    sender = SpanSender(service)
    atexit.register(sender.close)
    return sender
