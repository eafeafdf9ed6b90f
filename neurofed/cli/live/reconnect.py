"""Read a run's events, and reconnect when the connection breaks.

Each event arrives exactly once, even if the aggregator restarts.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from typing import Final

from neurofed.errors import LinkError, UnreachableError
from neurofed.events.summary import one_line
from neurofed.v1.monitor_pb2 import Event

_RETRY_DELAYS_S: Final = (0.2, 5.0)
"""First and longest wait between two attempts."""

EventStreamOpener = Callable[[str, int], Iterator[Event]]
"""Opens a stream of a run's events after a number: `AggregatorClient.watch`. An empty name means the newest run."""


class ReconnectingEvents:
    """Iterates over a run's events, and reconnects when the connection breaks.

    Args:
        watch: opens a stream of events.
        run_id: the run; empty means the newest at the first connection.
        on_lost: called with the reason when the connection breaks, and with an empty string when it is restored.
        on_rewritten: called if the event log has changed, because a power cut destroyed events that were already sent.
            All events follow again.
        give_up_after_s: how long to try to reconnect; None means without limit.
        first_seq: the number of the first event to read.
    """

    def __init__(
        self,
        watch: EventStreamOpener,
        run_id: str = "",
        *,
        on_lost: Callable[[str], None] = lambda why: None,
        on_rewritten: Callable[[], None] = lambda: None,
        give_up_after_s: float | None = None,
        first_seq: int = 1,
    ) -> None:
        self._watch, self.run_id = watch, run_id
        self._on_lost, self._on_rewritten = on_lost, on_rewritten
        self._give_up_after_s = give_up_after_s
        self._first_seq = first_seq
        self._last = Event()
        self._closed = threading.Event()

    def close(self) -> None:
        """End the iteration, also during a wait. Can be called from any thread."""
        self._closed.set()

    def __iter__(self) -> Iterator[Event]:
        """Iterate over the events that were not read yet.

        Raises:
            UnreachableError: if the first connection fails, or if a broken one cannot be restored in time.
            NeuroFedError: if the aggregator refuses the request.
        """
        pause_s, lost_since_s = _RETRY_DELAYS_S[0], 0.0
        while not self._closed.is_set():
            try:
                for event in self._connect():
                    if lost_since_s:
                        pause_s, lost_since_s = _RETRY_DELAYS_S[0], 0.0
                        self._on_lost("")
                    yield event
            except LinkError as error:
                if self._closed.is_set():
                    return
                is_transient = type(error) in (LinkError, UnreachableError) and self._last.seq
                if not is_transient or (lost_since_s and self._should_give_up(lost_since_s)):
                    raise
                if not lost_since_s:
                    lost_since_s = time.monotonic()
                    self._on_lost(one_line(str(error)))
            else:
                if lost_since_s:
                    self._on_lost("")
                return
            self._closed.wait(pause_s)
            pause_s = min(2 * pause_s, _RETRY_DELAYS_S[1])

    def _should_give_up(self, since_s: float) -> bool:
        return self._give_up_after_s is not None and time.monotonic() - since_s >= self._give_up_after_s

    def _connect(self) -> Iterator[Event]:
        """New events of one connection. The last known event is read again to check that the event log is the same."""
        known, rewritten = self._last.seq, False
        for event in self._watch(self.run_id, max(0, (known or self._first_seq) - 1)):
            if known and event != self._last:
                rewritten = True
                break
            known = 0
            if event.seq > self._last.seq:
                self._last = event
                self.run_id = self.run_id or event.run_submitted.run_id
                yield event
        if rewritten:
            self._on_rewritten()
            self._last, self._first_seq = Event(), 1
            yield from self._connect()
