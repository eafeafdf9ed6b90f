"""Decides whether a video is too long for one answer, and divides it into the windows of its timeline."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from .host import warn_once
from .motion.actions import find_actions
from .motion.change import FRAME_FORMAT
from .motion.pauses import find_spans, is_still
from .motion.stretches import ASSUMED_ACTION_S
from .videos import Video, VideoWindow

ASSUMED_CLIP_S: Final = 10.0
"""The window of a model that does not know its clips. Those of the usual data sets last 3 to 15 seconds."""
LONG_CLIPS: Final = 3
"""A video is long if it lasts longer than this number of clips. Clips of one data set differ about so much."""


def is_long(video_s: float, clip_s: float | None) -> bool:
    """Whether a video is too long for one answer of a model whose clips last `clip_s`."""
    return video_s > LONG_CLIPS * (clip_s or ASSUMED_CLIP_S)


@dataclass(frozen=True, slots=True)
class Timeline:
    """How a model divides a long video.

    Attributes:
        clip_s: usual length of the videos that the model was trained on, if it is known.
        finds_actions: whether the video is cut at its pauses, and not into windows of equal length.
        span_s: if given, there are windows only where something moves, and of at most about this length.
    """

    clip_s: float | None = None
    finds_actions: bool = False
    span_s: float | None = None

    def is_long(self, video: Video) -> bool:
        """Whether the video is too long for one answer."""
        return is_long(video.length_s, self.clip_s or (ASSUMED_ACTION_S if self.finds_actions else ASSUMED_CLIP_S))

    def iter_windows(self, file: Path, video: Video) -> Iterable[VideoWindow]:
        """The windows of the video in `file`, each as soon as it is found."""
        if self.finds_actions:
            return _iter_found(file, video, find_actions(video.open_in_format(FRAME_FORMAT), self.clip_s))
        if self.span_s:
            spans = find_spans(video.open_in_format(FRAME_FORMAT), min(self.span_s, self._choose_window_s()))
            return _iter_found(file, video, spans)
        return video.iter_windows(self._choose_window_s())

    def lacks_action(self, window: VideoWindow, *, is_known_by_appearance: bool) -> bool:
        """Whether the answer for a whole video needs `STILL_WARNING`, because noise can pass for a gesture."""
        return self.finds_actions and not is_known_by_appearance and window.end_s == math.inf and is_still(window)

    def _choose_window_s(self) -> float:
        if self.clip_s is None:
            warn_once(
                f"the model does not record how long its clips were, so windows last {ASSUMED_CLIP_S:g} s: "
                "give the length of its clips with --window SECONDS"
            )
        return self.clip_s or ASSUMED_CLIP_S


def find_shown_range(window: VideoWindow) -> tuple[float, float] | None:
    """Start and end of a window that was read, as a player shows them. None if it lies in a damaged end."""
    video = window.video
    if window.start_s >= video.length_s:  # the length shrinks if reading finds that the rest is damaged
        return None
    return window.start_s + video.delay_s, min(window.end_s, video.length_s) + video.delay_s


def _iter_found(file: Path, video: Video, ranges: Iterable[tuple[float, float]]) -> Iterator[VideoWindow]:
    has_found = False
    for start_s, end_s in ranges:
        has_found = True
        yield VideoWindow(video, start_s, end_s)
    if not has_found:
        warn_once(f"{file}: found no action, because too little moves; --window SECONDS answers for each window")
