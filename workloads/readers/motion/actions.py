"""Cuts a continuous video into actions: stretches of movement between pauses."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from typing import Final

from ..clip_paths import TimeRange
from ..video_stream import ROUNDING_S
from ..videos import Bytes, Video
from .change import ChangeMeter, measure_moving_shares
from .stretches import ASSUMED_ACTION_S, StretchCutter

_READ_S: Final = 4.0
_HELD_FRAMES: Final = 3
"""A frame that is shown for longer than this number of usual frames stands for a still scene."""
_STUTTER_STEP_S: Final = 0.19
"""With this step, a recording of 3 to 5 frames a second shows each frame at most twice, whatever the file's rate."""


class ActionFinder:
    """Takes the grey frames of one camera, one by one, and reports each action once it is over. It keeps no frames.

    It looks for clear movement, and for faint movement. The latter may be noise, so it counts only if it lasts about
    as long as an action, and has at most fragments of clear movement.

    Args:
        clip_s: the usual length of an action, if it is known. Movement without a pause gives windows of this length.

    Attributes:
        clear: cuts the clear movement. It has the pace of the actions.
    """

    def __init__(self, clip_s: float | None) -> None:
        self._clip_s = clip_s or ASSUMED_ACTION_S
        self._meter = ChangeMeter()
        self.clear = StretchCutter(self._clip_s)
        self._faint = StretchCutter(self._clip_s)
        self._fragments: list[TimeRange] = []
        self._time_s = -math.inf
        self._reported_s = -math.inf

    @property
    def needed_from_s(self) -> float:
        """No action that is still to come begins before this time."""
        return min(self.clear.needed_from_s, self._faint.needed_from_s, *(start_s for start_s, _ in self._fragments))

    def takes(self, time_s: float) -> bool:
        """Whether `add` would look at a frame of this time. It skips those of a fast camera, or of slow actions."""
        return time_s - self._time_s >= self.clear.step_s

    def add(self, frame: Bytes, time_s: float) -> list[TimeRange]:
        """Take the next frame, in the size of `FRAME_FORMAT`. Returns the actions and windows that it completes."""
        if not self.takes(time_s):
            return []
        self._time_s = time_s
        clear, faint = measure_moving_shares(self._meter.measure(frame, time_s))
        return self._advance(lambda cutter: cutter.add(clear if cutter is self.clear else faint, time_s))

    def hold(self, until_s: float) -> list[TimeRange]:
        """Take the scene as still from the last frame to this time. Returns the action that this pause completes."""
        self._time_s = until_s
        return self._advance(lambda cutter: cutter.hold(until_s))

    def finish(self) -> list[TimeRange]:
        """End the current action, as the end of a video does."""
        return self._advance(StretchCutter.finish)

    def _advance(self, step: Callable[[StretchCutter], list[TimeRange]]) -> list[TimeRange]:
        """Take a step with both cutters. A short clear stretch waits until the faint one around it has ended."""
        was_activity = self._faint.is_activity
        self._fragments += step(self.clear)
        faint = step(self._faint)
        may_join = not (was_activity or self._faint.is_activity) and not any(map(self._is_whole, self._fragments))
        if may_join and self._faint.stretch:
            return []
        actions, self._fragments = self._fragments, []
        if may_join and faint and self._replaces(faint[0], actions):
            actions = faint
        if actions:
            self._reported_s = actions[-1].end_s
        return actions

    def _is_whole(self, stretch: TimeRange) -> bool:
        return stretch.end_s - stretch.start_s >= self._clip_s / 2

    def _replaces(self, faint: TimeRange, fragments: list[TimeRange]) -> bool:
        if not self._is_whole(faint) or faint.start_s < self._reported_s or self.clear.stretch:
            return False
        if any(end_s <= faint.start_s for _, end_s in fragments):
            return False
        clear_s = sum(end_s - start_s for start_s, end_s in fragments)
        return len(fragments) != 1 or 2 * clear_s < faint.end_s - faint.start_s


def find_actions(video: Video, clip_s: float | None) -> Iterator[TimeRange]:
    """The results of an `ActionFinder` for a video that is open in `FRAME_FORMAT`. Errors are those of `Video`."""
    finder = ActionFinder(clip_s)
    has_actions = False
    for action in _scan_video(video, finder, finder.clear.step_s):
        has_actions = True
        yield action
    if finder.clear.has_stuttered and not has_actions:  # a slow recording that was converted by repeating its frames
        yield from _scan_video(video, ActionFinder(clip_s), _STUTTER_STEP_S * finder.clear.slowness)


def _scan_video(video: Video, finder: ActionFinder, step_s: float) -> Iterator[TimeRange]:
    """A video with a variable frame rate may store no frames during a pause."""
    usual_s = max(video.frame_s, step_s)
    previous_s = 0.0
    video.hold_from(0.0)  # the caller reads an action once it is over
    for window in video.iter_windows(_READ_S * finder.clear.slowness):
        for frame, time_s in video.iter_spaced(step_s, window.start_s, window.end_s):
            if time_s - previous_s > max(finder.clear.pause_s, _HELD_FRAMES * usual_s):
                yield from finder.hold(time_s - usual_s - ROUNDING_S)
            yield from finder.add(frame, time_s)
            video.hold_from(finder.needed_from_s)
            previous_s = time_s
    yield from finder.finish()
    video.stop_holding()
