"""The live view of a run, computed once for all viewers.

A frame is a message of Server-Sent Events. It has the events since the last frame, and the new state of all that they
changed. The last frames are kept in a ring buffer, and each viewer has a position in it. A viewer that does not read in
time is disconnected. When it reconnects with the id of its last frame, it continues from there. If that frame is not in
the buffer, it gets the missing events from the log, and the complete state.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import secrets
import time
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable
from dataclasses import dataclass
from typing import Final, NamedTuple

from neurofed.events.fold import advance
from neurofed.report.data import JsonObject
from neurofed.v1.monitor_pb2 import Event, Snapshot
from server.runs.run import Run
from server.runs.subscription import LogClosedError, watch_events
from server.web.json_views import event_view, find_changed_rounds, round_view, run_view, workers_view

_LOG = logging.getLogger(__name__)

PERIOD_S, VIEWER_S = 0.25, 0.001
"""Time between two frames, and additional time for each viewer."""
BOARDS_S: Final = 2.0
"""Time between two messages about the workers' processes and boards."""
RING_FRAMES: Final = 512
"""Number of frames in the buffer."""
_RECENT_EVENTS: Final = 200
_BATCH_EVENTS: Final = 500
_FREQUENT_EVENTS: Final = frozenset({"task_progress", "transfer_progress", "task_sent", "scores_received"})


@dataclass(frozen=True, slots=True)
class StreamPosition:
    """The last frame of a viewer: the number of its last event, and the process that sent it."""

    seq: int
    epoch: str = ""

    @classmethod
    def parse(cls, text: str) -> StreamPosition | None:
        """Parse a frame's id `EPOCH-SEQ`, or the number of an event; None for other text."""
        epoch, _, seq = text.rpartition("-")
        return cls(int(seq), epoch) if seq.isascii() and seq.isdecimal() and len(seq) < 19 else None


@dataclass(frozen=True, slots=True)
class _Frame:
    number: int
    before: int
    """Number of the last event before the frame."""
    seq: int
    data: bytes


class FeedStart(NamedTuple):
    """A run as a feed finds it: its snapshot, the views of its rounds, and its last events for new viewers."""

    snapshot: Snapshot
    rounds: dict[int, JsonObject]
    events: list[JsonObject]

    @classmethod
    def read(cls, run: Run, latest: Iterable[Event] = ()) -> FeedStart:
        """Compute the views. This takes too long for the event loop."""
        snapshot = run.snapshot
        rounds = {view.round: round_view(view) for view in snapshot.rounds}
        return cls(snapshot, rounds, [event_view(event) for event in latest if event.seq <= snapshot.seq])


class Feed:
    """Follows one run.

    Args:
        run: the run.
        boards: returns the current state of the workers.
        start: the run so far, if it has already been read.
    """

    def __init__(self, run: Run, boards: Callable[[], list[JsonObject]], start: FeedStart | None = None) -> None:
        self.run, self._boards = run, boards
        self.snapshot, self.rounds, latest = start or FeedStart.read(run)
        self._seq = self.snapshot.seq
        self._epoch = secrets.token_hex(4)
        self._pending: list[Event] = []
        self._recent: deque[JsonObject] = deque(maxlen=_RECENT_EVENTS)
        self._add_recent(latest)
        self._ring: deque[_Frame] = deque(maxlen=RING_FRAMES)
        self._next_number = 0
        self._cached_frame: tuple[tuple[int, int, bool] | None, bytes] = (None, b"")
        self._frame_sent = asyncio.Event()
        self._event_arrived = asyncio.Event()
        self.ended = False
        self.viewers = 0
        self._task = asyncio.get_running_loop().create_task(self._send_frames())

    def close(self) -> None:
        """Stop following the run."""
        self._task.cancel()

    def full_state(self) -> JsonObject:
        """The complete state."""
        self._publish()
        return {
            "seq": self._seq,
            "whole": True,
            "run": run_view(self.snapshot, self.rounds, self.run.folder.parent),
            "workers": workers_view(self.snapshot),
            "rounds": self.rounds,
            "events": list(self._recent),
            "boards": self._boards(),
        }

    async def frames(self, after: StreamPosition | None) -> AsyncGenerator[bytes, None]:
        """Messages for a viewer, until the run ends or the viewer falls behind.

        Args:
            after: its last frame; None for a new viewer, which gets the complete state and the last events.
        """
        self._publish()
        number = self._number_after(after)
        if number is None:
            number, seq = self._next_number, self._seq
            full_state = self._full_state_frame(has_events=after is not None)
            if after is not None:
                async for events in self._read_missed(after.seq if after.seq <= seq else 0, seq):
                    yield _encode_message("events", {"events": events}, str(events[-1]["seq"]))
            yield full_state
        while True:
            first = self._ring[0].number if self._ring else self._next_number
            if number < first:
                return
            for frame in [frame for frame in self._ring if frame.number >= number]:
                yield frame.data
                number = frame.number + 1
            if number == self._next_number:
                if self.ended:
                    yield _encode_message("end", {}, "")
                    return
                await self._frame_sent.wait()

    def _full_state_frame(self, *, has_events: bool) -> bytes:
        """A frame with the complete state. It is reused for a second, because viewers often reconnect at once.

        Args:
            has_events: whether the viewer already has the events.
        """
        key = (self._next_number, int(asyncio.get_running_loop().time()), has_events)
        if self._cached_frame[0] != key:
            full_state = self.full_state() | ({"events": []} if has_events else {})
            self._cached_frame = key, _encode_message("news", full_state, f"{self._epoch}-{self._seq}")
        return self._cached_frame[1]

    def _number_after(self, position: StreamPosition | None) -> int | None:
        """The number of the next frame for a viewer; None if it is not in the buffer."""
        if position is None or position.epoch != self._epoch:
            return None
        if position.seq == self._seq:
            return self._next_number
        return next((frame.number for frame in self._ring if frame.before == position.seq < frame.seq), None)

    async def _read_missed(self, after_seq: int, until_seq: int) -> AsyncIterator[list[JsonObject]]:
        events: list[JsonObject] = []
        if after_seq < until_seq:
            async for event in watch_events(self.run, after_seq):
                events.append(event_view(event))
                if len(events) == _BATCH_EVENTS or event.seq == until_seq:
                    yield events
                    events = []
                if event.seq == until_seq:
                    return

    async def _send_frames(self) -> None:
        """Read the run's events, and send them in frames."""
        follow = asyncio.create_task(self._follow())
        follow.add_done_callback(lambda _: self._event_arrived.set())
        boards_sent_s = time.monotonic()
        try:
            while not follow.done():
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(BOARDS_S):
                        await self._event_arrived.wait()
                self._event_arrived.clear()
                # More events often follow at once, and go into the same frame.
                await asyncio.wait({follow}, timeout=PERIOD_S + self.viewers * VIEWER_S)
                self._publish()
                if self.viewers and time.monotonic() - boards_sent_s >= BOARDS_S:
                    boards_sent_s = time.monotonic()
                    self._send(_encode_message("boards", {"boards": self._boards()}, ""), self._seq)
            self._publish()
            if not follow.cancelled() and (error := follow.exception()):
                raise error
        except LogClosedError:
            pass
        except Exception:
            _LOG.exception("the live view of run %s has failed", self.run.run_id)
        finally:
            follow.cancel()
            self.ended = True
            self._wake()

    async def _follow(self) -> None:
        async for event in watch_events(self.run, self.snapshot.seq):
            self.snapshot = advance(self.snapshot, event)
            self._pending.append(event)
            self._event_arrived.set()
            if len(self._pending) >= _BATCH_EVENTS:
                self._publish()

    def _publish(self) -> None:
        """Send a frame with all changes since the last one."""
        if not self._pending:
            return
        events, self._pending = self._pending, []
        known = {view.round for view in self.snapshot.rounds}
        changed = {view.round: round_view(view) for view in find_changed_rounds(self.snapshot, events, self.rounds)}
        dropped = sorted(self.rounds.keys() - known)
        self.rounds = {number: data for number, data in {**self.rounds, **changed}.items() if number in known}
        shown = [event_view(event) for event in events]
        self._add_recent(shown)
        news = {
            "seq": self.snapshot.seq,
            "run": run_view(self.snapshot, self.rounds, self.run.folder.parent),
            "workers": workers_view(self.snapshot),
            "rounds": changed,
            "dropped_rounds": dropped,
            "events": shown,
        }
        self._send(_encode_message("news", news, f"{self._epoch}-{self.snapshot.seq}"), self.snapshot.seq)

    def _add_recent(self, events: Iterable[JsonObject]) -> None:
        self._recent.extend(event for event in events if event["kind"] not in _FREQUENT_EVENTS)

    def _send(self, data: bytes, seq: int) -> None:
        self._ring.append(_Frame(self._next_number, self._seq, seq, data))
        self._next_number += 1
        self._seq = seq
        self._wake()

    def _wake(self) -> None:
        self._frame_sent.set()
        self._frame_sent = asyncio.Event()


def _encode_message(kind: str, data: JsonObject, identifier: str) -> bytes:
    """A message of Server-Sent Events. Without an id, it does not change the viewer's position."""
    text = json.dumps(data, allow_nan=False, separators=(",", ":"))
    head = f"id: {identifier}\n" if identifier else ""
    return f"{head}event: {kind}\ndata: {text}\n\n".encode()
