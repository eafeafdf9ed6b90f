"""Cuts a series of amounts of movement into stretches between pauses."""

from __future__ import annotations

import math
from collections import deque
from typing import Final

from ..clip_paths import TimeRange
from .change import MIN_STEP_S

ASSUMED_ACTION_S: Final = 3.0
"""The times below are for actions of up to this length. For longer ones, they grow in proportion."""
_PAUSE_S: Final = 0.38
_HOLD_S: Final = 0.8
_HALF_DONE_CLIPS: Final = 0.4
"""A movement that is shorter than this share of a clip is probably half a gesture. It ends only after `_HOLD_S`."""
_MIN_ACTION_S: Final = 0.3
_LONGEST_CLIPS: Final = 2.5
"""A longer movement is an activity, and is cut into windows."""
_MIN_MOVING_SHARE: Final = 0.001
_PEAK_SHARE: Final = 0.06
"""Less movement than this share of an action's most is a pause: nobody stands quite still."""
_IDLE_FRAMES: Final = 300
_IDLE_FACTOR: Final = 2.0
_MAX_IDLE_SHARE: Final = 0.003
"""So much of the frame may move all the time, such as leaves or a screen. More is an activity."""
_STUTTER_CHANGES: Final = 4


class StretchCutter:
    """Takes the share of each frame that moves, and reports each stretch of movement once it is over.

    Args:
        clip_s: the usual length of an action. Movement without a pause gives windows of this length.

    Attributes:
        slowness: how many times as slow as usual these actions are; at least 1.
        step_s: the least time between the frames that it needs.
        pause_s: the shortest pause.
        stretch: the current stretch, if something moves.
        is_activity: whether it is too long for an action.
        has_stuttered: whether several frames have changed without a pause, but too far apart to begin a stretch.
    """

    def __init__(self, clip_s: float) -> None:
        self._clip_s = clip_s
        self.slowness = max(1.0, clip_s / ASSUMED_ACTION_S)
        self.step_s = MIN_STEP_S * self.slowness
        self.pause_s = _PAUSE_S * self.slowness
        self.stretch: TimeRange | None = None
        self.is_activity = False
        self.has_stuttered = False
        self._lead_s = self.step_s - MIN_STEP_S  # a movement has begun before the frame that shows it
        self._shares = deque[float](maxlen=_IDLE_FRAMES)
        self._moving = deque([(-math.inf, False)] * 2, maxlen=2)
        self._peak_share = 0.0
        self._single_changes_s = deque([-math.inf] * _STUTTER_CHANGES, maxlen=_STUTTER_CHANGES)

    @property
    def needed_from_s(self) -> float:
        """No stretch that is still to come begins before this time."""
        return self.stretch.start_s if self.stretch else self._moving[0][0] - self._lead_s

    def add(self, share: float, time_s: float) -> list[TimeRange]:
        """Take the next frame's share. Returns the stretches and windows that it completes."""
        self._shares.append(share)
        is_moving = share > self._compute_threshold()
        # One changed frame is a cut, a key frame or a switched lamp. A camera may also send each frame twice
        began_s = next((earlier_s for earlier_s, moved in self._moving if moved), None)
        self._moving.append((time_s, is_moving))
        if is_moving and began_s is not None:
            start_s = self.stretch.start_s if self.stretch else began_s - self._lead_s
            self._peak_share = max(self._peak_share, min(share, self._shares[-2]))
            return self._cut_windows(TimeRange(start_s, time_s + MIN_STEP_S))
        if is_moving:
            self._single_changes_s.append(time_s)
            self.has_stuttered |= time_s - self._single_changes_s[0] < (_STUTTER_CHANGES - 1) * self.pause_s
        return self.finish() if not is_moving and self._is_over(time_s) else []

    def hold(self, until_s: float) -> list[TimeRange]:
        """Take the scene as still from the last frame to this time. Returns the stretch that this pause completes."""
        self._moving.extend([(until_s, False)] * 2)
        return self.finish() if self._is_over(until_s) else []

    def finish(self) -> list[TimeRange]:
        """End the current stretch, as the end of a video does. A twitch is none, nor is an activity's short rest."""
        stretch = self.stretch
        least_s = self._clip_s / 2 if self.is_activity else min(_MIN_ACTION_S + 2 * self._lead_s, self._clip_s / 2)
        self.stretch = None
        self._peak_share = 0.0
        self.is_activity = False
        return [stretch] if stretch and stretch.end_s - stretch.start_s >= least_s else []

    def _compute_threshold(self) -> float:
        idle_share = min(sorted(self._shares)[len(self._shares) // 5], _MAX_IDLE_SHARE)
        return max(_MIN_MOVING_SHARE + _IDLE_FACTOR * idle_share, _PEAK_SHARE * self._peak_share)

    def _is_over(self, time_s: float) -> bool:
        if self.stretch is None:
            return False
        start_s, end_s = self.stretch
        is_half_done = end_s - start_s < _HALF_DONE_CLIPS * self._clip_s
        return time_s + MIN_STEP_S - end_s >= (_HOLD_S * self.slowness if is_half_done else self.pause_s)

    def _cut_windows(self, stretch: TimeRange) -> list[TimeRange]:
        start_s, end_s = stretch
        self.is_activity |= end_s - start_s > _LONGEST_CLIPS * self._clip_s
        windows = []
        while self.is_activity and end_s - start_s >= self._clip_s:
            windows.append(TimeRange(start_s, start_s + self._clip_s))
            start_s += self._clip_s
            self._peak_share = 0.0
        self.stretch = TimeRange(start_s, end_s)
        return windows
