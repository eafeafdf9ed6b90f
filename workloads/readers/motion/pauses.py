"""Leaves the pauses out of a video. Unlike the search for actions, it keeps small movements beside large ones."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Iterator
from itertools import groupby
from typing import Final, NamedTuple

from ..clip_paths import TimeRange
from ..videos import Bytes, Video, VideoWindow
from .change import MIN_STEP_S, ChangeMeter, measure_moving_shares

PAUSE_S: Final = 1.0
"""A shorter rest belongs to the movement around it."""
_USUAL_SPAN_S: Final = 10.0
"""Longer spans are for slower movement, so the other times grow in proportion."""
_LINK_S: Final = 0.4
"""A change without another one in this time is a key frame, a clock's tick or a switched lamp."""
_MIN_CLEAR_SHARE: Final = 0.0005
_MIN_FAINT_SHARE: Final = 0.004
"""Sensor noise and compression change less of a frame."""


class MovingFrame(NamedTuple):
    """A grey frame, its time in the video, and the length of all pauses before it."""

    pixels: Bytes
    time_s: float
    paused_s: float

    @property
    def moved_s(self) -> float:
        """Its time in the video without pauses."""
        return self.time_s - self.paused_s


def shows_movement(change: Bytes) -> bool:
    """Whether a map of `ChangeMeter` has more than noise."""
    clear, faint = measure_moving_shares(change)
    return clear > _MIN_CLEAR_SHARE or faint > _MIN_FAINT_SHARE


def has_pause(changes: Bytes, length_s: float) -> bool:
    """Whether the evenly spaced maps of change of a clip of this length show a pause."""
    rests = [len(list(maps)) for is_moving, maps in groupby(changes, shows_movement) if not is_moving]
    return max(rests, default=0) * length_s / len(changes) >= PAUSE_S


def is_still(window: VideoWindow) -> bool:
    """Whether nothing moves in a part of a video that is open in `FRAME_FORMAT`."""
    return next(iter_moving_frames(window), None) is None


class _PauseFilter:
    """Takes the frames of a video one by one, and passes on those from the first movement to the last, without pauses.

    Attributes:
        step_s: the least time between the frames that it needs.
        pause_s: the shortest pause.
    """

    def __init__(self, frame_s: float, span_s: float) -> None:
        slowness = max(1.0, span_s / _USUAL_SPAN_S)
        self.step_s = MIN_STEP_S * slowness
        self._link_s = max(_LINK_S * slowness, 1.5 * frame_s)
        self.pause_s = self._link_s * PAUSE_S / _LINK_S
        self._meter = ChangeMeter()
        self._waiting = deque[tuple[Bytes, float]](maxlen=math.ceil(2 * self.pause_s / self.step_s))
        self._passed: MovingFrame | None = None
        self._change = TimeRange(-math.inf, -math.inf)
        self._time_s = -math.inf

    def add(self, frame: Bytes, time_s: float) -> list[MovingFrame]:
        """Take the next frame. Returns the frames that it shows to be part of a movement."""
        before_s = max(self._time_s, time_s - self._link_s)  # a variable frame rate may store no frames in a pause
        self._time_s = time_s
        self._waiting.append((frame, time_s))
        if not shows_movement(self._meter.measure(frame, time_s)):
            return []
        earlier = self._change
        self._change = TimeRange(before_s, time_s)
        return self._pass_on(earlier.start_s) if time_s - earlier.end_s <= self._link_s else []

    def _pass_on(self, moving_since_s: float) -> list[MovingFrame]:
        last = self._passed
        if last and moving_since_s - last.time_s < self.pause_s:
            paused_s = last.paused_s
        else:
            while self._waiting[0][1] < moving_since_s:
                self._waiting.popleft()
            paused_s = self._waiting[0][1] - (last.moved_s if last else 0.0)
        frames = [MovingFrame(pixels, time_s, paused_s) for pixels, time_s in self._waiting]
        self._waiting.clear()
        self._passed = frames[-1]
        return frames


def iter_moving_frames(window: VideoWindow, span_s: float = _USUAL_SPAN_S) -> Iterator[MovingFrame]:
    """The frames from the first movement to the last, without pauses. The video must be open in `FRAME_FORMAT`."""
    pauses = _PauseFilter(window.video.frame_s, span_s)
    for frame, time_s in window.video.iter_spaced(pauses.step_s, window.start_s, window.end_s):
        yield from pauses.add(frame, time_s)


def find_spans(video: Video, span_s: float) -> Iterator[TimeRange]:
    """The parts of a video that have movement, cut as `Video.iter_windows` cuts. A pause of half a span ends a part."""
    pauses = _PauseFilter(video.frame_s, span_s)
    part: TimeRange | None = None
    video.hold_from(0.0)  # the caller reads a span once it is over
    for frame, time_s in video.iter_spaced(pauses.step_s, 0.0, math.inf):
        if part and time_s - part.end_s > max(1.5 * pauses.pause_s, span_s / 2):
            yield part
            part = None
        if moving := pauses.add(frame, time_s):
            start_s = part.start_s if part else moving[0].time_s
            if not part and start_s < PAUSE_S:
                start_s = 0.0
            if time_s - start_s > 1.5 * span_s:
                yield TimeRange(start_s, start_s + span_s)
                start_s += span_s
            part = TimeRange(start_s, time_s + video.frame_s)
        video.hold_from(part.start_s if part else time_s - pauses.pause_s)
    if part:
        yield part if video.length_s - part.end_s >= PAUSE_S else TimeRange(part.start_s, video.length_s)
    video.stop_holding()
