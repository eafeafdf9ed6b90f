"""A run's events for one reader: first those in the log, then new ones, each once and in order.

The run never waits for a slow reader, and keeps at most a few events for it. A reader that falls behind continues from
the file.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from collections.abc import AsyncIterator, Iterator
from itertools import islice
from typing import Final

from neurofed.v1.monitor_pb2 import Event
from server.runs.run import Run

STALL_S: Final = 30.0
"""A viewer that reads nothing for this time is disconnected."""

_POLL_S: Final = 1.0
_BATCH_EVENTS: Final = 500
_MAX_BUFFERED_EVENTS: Final = 1000


class LogClosedError(Exception):
    """The log was closed before the run ended, because another process continues the run."""


class _EventBuffer:
    """The new events since the file was read. If there are too many, they are dropped, because the file has them."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._events: deque[Event] = deque()
        self._changed = asyncio.Event()
        self.missed = False

    def put(self, event: Event) -> None:
        """Add an event. The log calls this in any thread."""
        self._loop.call_soon_threadsafe(self._append, event)

    def _append(self, event: Event) -> None:
        if len(self._events) >= _MAX_BUFFERED_EVENTS:
            self._events.clear()
            self.missed = True
        if not self.missed:
            self._events.append(event)
        self._changed.set()

    async def wait(self) -> None:
        """Wait for the next event, up to a time limit."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_POLL_S):
                await self._changed.wait()
        self._changed.clear()

    def pop_all(self) -> list[Event]:
        """Remove and return the events so far."""
        events, self._events = list(self._events), deque()
        return events


async def watch_events(run: Run, after_seq: int = 0) -> AsyncIterator[Event]:
    """A run's events after a number, until the run ends.

    Raises:
        LogClosedError: if the log was closed before the run ended.
    """
    buffer, seq = _EventBuffer(), after_seq
    unsubscribe = run.log.subscribe(buffer.put)
    try:
        while True:
            buffer.missed = False
            past = run.log.read(seq)
            while batch := await asyncio.to_thread(_read_batch, past):
                for event in batch:
                    seq = event.seq
                    yield event
            while not buffer.missed:
                for event in buffer.pop_all():
                    if event.seq > seq:
                        seq = event.seq
                        yield event
                if run.log.closed and seq >= run.log.seq and not run.finished:
                    raise LogClosedError(f"run {run.run_id} does not continue in this process; connect again")
                if run.finished and seq >= run.log.seq:
                    return
                if not buffer.missed:
                    await buffer.wait()
    finally:
        unsubscribe()


def _read_batch(events: Iterator[Event]) -> list[Event]:
    return list(islice(events, _BATCH_EVENTS))
