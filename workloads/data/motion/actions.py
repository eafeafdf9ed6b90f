"""Cuts a continuous video into actions: stretches of movement between pauses."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Iterator
from typing import Final

import numpy as np

from workloads.data.clip_paths import TimeRange
from workloads.data.motion.change import MIN_STEP_S, ChangeMeter
from workloads.data.opencv import import_opencv
from workloads.data.video_stream import ROUNDING_S
from workloads.data.videos import Bytes, Video

ASSUMED_ACTION_S: Final = 3.0
_PAUSE_S: Final = 0.38
_HOLD_S: Final = 0.8
_HALF_DONE_CLIPS: Final = 0.4
"""A movement that is shorter than this share of a clip is probably half a gesture. It ends only after `_HOLD_S`."""
_MIN_ACTION_S: Final = 0.3
_LONGEST_CLIPS: Final = 2.5
"""A longer movement is an activity, and is cut into windows."""
_MOVING_LEVELS: Final = 4
_BLUR_PIXELS: Final = 5
_MIN_MOVING_SHARE: Final = 0.001
_PEAK_SHARE: Final = 0.06
"""Less movement than this share of an action's most is a pause: nobody stands quite still."""
_IDLE_FRAMES: Final = 300
_IDLE_FACTOR: Final = 2.0
_MAX_IDLE_SHARE: Final = 0.003
"""So much of the frame may move all the time, such as leaves or a screen. More is an activity."""
_READ_S: Final = 4.0
_HELD_FRAMES: Final = 3
"""A frame that is shown for longer than this number of usual frames stands for a still scene."""
_STUTTER_CHANGES: Final = 4
_STUTTER_STEP_S: Final = 0.19
"""With this step, a recording of 3 to 5 frames a second shows each frame at most twice, whatever the file's rate."""


class ActionFinder:
    """Takes the grey frames of one camera, one by one, and reports each action once it is over. It keeps no frames.

    Args:
        clip_s: the usual length of an action, if it is known. Movement without a pause gives windows of this length.

    Attributes:
        has_stuttered: whether several frames have changed without a pause, but too far apart to begin an action.
    """

    def __init__(self, clip_s: float | None) -> None:
        self._clip_s = clip_s or ASSUMED_ACTION_S
        self._meter = ChangeMeter()
        self._shares = deque[float](maxlen=_IDLE_FRAMES)
        self._time_s = -math.inf
        self._moving = deque([(-math.inf, False)] * 2, maxlen=2)
        self._action: TimeRange | None = None
        self._peak_share = 0.0
        self._is_activity = False
        self._single_changes_s = deque([-math.inf] * _STUTTER_CHANGES, maxlen=_STUTTER_CHANGES)
        self.has_stuttered = False

    @property
    def needed_from_s(self) -> float:
        """No action that is still to come begins before this time."""
        return self._action.start_s if self._action else self._moving[0][0]

    def takes(self, time_s: float) -> bool:
        """Whether `add` would look at a frame of this time. It skips those of a fast camera."""
        return time_s - self._time_s >= MIN_STEP_S

    def add(self, frame: Bytes, time_s: float) -> list[TimeRange]:
        """Take the next frame, in the size of `FRAME_FORMAT`. Returns the actions and windows that it completes."""
        if not self.takes(time_s):
            return []
        self._time_s = time_s
        share = self._measure_moving_share(frame)
        is_moving = share > self._compute_threshold()
        # One changed frame is a cut, a key frame or a switched lamp. A camera may also send each frame twice
        began_s = next((earlier_s for earlier_s, moved in self._moving if moved), None)
        self._moving.append((time_s, is_moving))
        if is_moving and began_s is not None:
            self._action = TimeRange(self._action.start_s if self._action else began_s, time_s + MIN_STEP_S)
            self._peak_share = max(self._peak_share, min(share, self._shares[-2]))
            return self._cut_windows(self._action)
        if is_moving:
            self._single_changes_s.append(time_s)
            self.has_stuttered |= time_s - self._single_changes_s[0] < (_STUTTER_CHANGES - 1) * _PAUSE_S
        if self._action and not is_moving and self._is_over(self._action):
            return self.finish()
        return []

    def hold(self, until_s: float) -> list[TimeRange]:
        """Take the scene as still from the last frame to this time. Returns the action that this pause completes."""
        self._time_s = until_s
        self._moving.extend([(until_s, False)] * 2)
        return self.finish() if self._action and self._is_over(self._action) else []

    def finish(self) -> list[TimeRange]:
        """End the current action, as the end of a video does. A twitch is none, nor is an activity's short rest."""
        action = self._action
        least_s = self._clip_s / 2 if self._is_activity else min(_MIN_ACTION_S, self._clip_s / 2)
        self._action = None
        self._peak_share = 0.0
        self._is_activity = False
        return [action] if action and action.end_s - action.start_s >= least_s else []

    def _measure_moving_share(self, frame: Bytes) -> float:
        change = import_opencv().medianBlur(self._meter.measure(frame), 3)
        moving = import_opencv().blur(change, (_BLUR_PIXELS, _BLUR_PIXELS)) > _MOVING_LEVELS
        self._shares.append(np.count_nonzero(moving) / moving.size)
        return self._shares[-1]

    def _compute_threshold(self) -> float:
        idle_share = min(sorted(self._shares)[len(self._shares) // 5], _MAX_IDLE_SHARE)
        return max(_MIN_MOVING_SHARE + _IDLE_FACTOR * idle_share, _PEAK_SHARE * self._peak_share)

    def _is_over(self, action: TimeRange) -> bool:
        is_half_done = action.end_s - action.start_s < _HALF_DONE_CLIPS * min(self._clip_s, ASSUMED_ACTION_S)
        return self._time_s + MIN_STEP_S - action.end_s >= (_HOLD_S if is_half_done else _PAUSE_S)

    def _cut_windows(self, action: TimeRange) -> list[TimeRange]:
        start_s, end_s = action
        self._is_activity |= end_s - start_s > _LONGEST_CLIPS * self._clip_s
        windows = []
        while self._is_activity and end_s - start_s >= self._clip_s:
            windows.append(TimeRange(start_s, start_s + self._clip_s))
            start_s += self._clip_s
            self._peak_share = 0.0
        self._action = TimeRange(start_s, end_s)
        return windows


def find_actions(video: Video, clip_s: float | None) -> Iterator[TimeRange]:
    """The results of an `ActionFinder` for a video that is open in `FRAME_FORMAT`. Errors are those of `Video`."""
    finder = ActionFinder(clip_s)
    has_actions = False
    for action in _scan_video(video, finder, MIN_STEP_S):
        has_actions = True
        yield action
    if finder.has_stuttered and not has_actions:  # a slow recording that was converted by repeating its frames
        yield from _scan_video(video, ActionFinder(clip_s), _STUTTER_STEP_S)


def _scan_video(video: Video, finder: ActionFinder, step_s: float) -> Iterator[TimeRange]:
    """A video with a variable frame rate may store no frames during a pause."""
    usual_s = max(video.frame_s, step_s)
    previous_s = 0.0
    for window in video.iter_windows(_READ_S):
        frames, times_s = video.read_spaced(step_s, window.start_s, window.end_s)
        for frame, time_s in zip(video.scaler.remove_bars(frames), times_s.tolist(), strict=True):
            if time_s - previous_s > max(_PAUSE_S, _HELD_FRAMES * usual_s):
                yield from finder.hold(time_s - usual_s - ROUNDING_S)
            yield from finder.add(frame, time_s)
            previous_s = time_s
    yield from finder.finish()
