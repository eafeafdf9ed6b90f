"""What a board has answered lately, and how much of that the aggregator may know."""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Callable
from typing import Final, NamedTuple

from neurofed.link.addresses import to_page_origin
from neurofed.scoring.unknown_answers import has_many_unknown
from neurofed.v1.fleet_pb2 import BoardActivity
from worker.data.offers import Disclosure
from workloads.prediction import Prediction

RECENT_ANSWERS, RECENT_S = 100, 3600.0
"""The shares are of the last so many answers, unless they are older than this."""
_MAX_CLASS_CHARS: Final = 100


class _Answer(NamedTuple):
    time_s: float
    failed: bool
    unknown: bool | None = None
    label: str = ""


class Activity:
    """Counts a board's answers for its heartbeats. Any thread may use it.

    Attributes:
        page_url: address of the board's own page; empty if it has none. Only scheme, host and port are sent.
        count_waiting_frames: returns the number of frames that wait for a label; None if the board keeps no frames.
            Each heartbeat calls it in the connection's event loop, so it must not block.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self.page_url = ""
        self.count_waiting_frames: Callable[[], int] | None = None
        self._clock = clock
        self._lock = threading.Lock()
        self._recent: deque[_Answer] = deque(maxlen=RECENT_ANSWERS)
        self._last: _Answer | None = None

    def add_answer(self, prediction: Prediction) -> None:
        """Count an answer. One for a file that could not be read is a failure."""
        if prediction.error:
            self.add_failure()
            return
        with self._lock:
            self._last = _Answer(self._clock(), False, prediction.unknown, prediction.label)
            self._recent.append(self._last)

    def add_failure(self) -> None:
        """Count a prediction that has failed."""
        with self._lock:
            self._recent.append(_Answer(self._clock(), True))

    def notice_new_model(self) -> None:
        """End an alert for unknown answers. Where answers are rare, it would else blame the new model for an hour."""
        with self._lock:
            now_s = self._clock()
            recent = [answer for answer in self._recent if now_s - answer.time_s <= RECENT_S]
            if has_many_unknown(sum(bool(answer.unknown) for answer in recent), len(recent)):
                self._recent.clear()

    def describe(self, disclosure: Disclosure) -> BoardActivity:
        """The figures that `disclosure` allows. Classes of answers describe the scene, so they need `counts`."""
        with self._lock:
            now_s = self._clock()
            last = self._last
            recent = [answer for answer in self._recent if now_s - answer.time_s <= RECENT_S]
        activity = BoardActivity(page_url=to_page_origin(self.page_url), withheld=disclosure == "name")
        if activity.withheld:
            return activity
        activity.answers = len(recent)
        activity.failed = sum(answer.failed for answer in recent)
        if any(answer.unknown is not None for answer in recent):
            activity.unknown = sum(bool(answer.unknown) for answer in recent)
        if self.count_waiting_frames:
            activity.waiting_frames = self.count_waiting_frames()
        if last:
            activity.last_age_s = now_s - last.time_s
            if disclosure == "counts":
                activity.last_class = last.label[:_MAX_CLASS_CHARS]
                activity.last_unknown = bool(last.unknown)
        return activity
