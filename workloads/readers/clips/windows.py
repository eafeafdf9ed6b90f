"""Reads a video as the maps of change of its windows. Each window has its own square and steps."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import groupby
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import numpy as np

from ..host import DataError, warn_once
from ..motion.change import ChangeMeter
from ..motion.pauses import PAUSE_S, MovingFrame, has_pause, iter_moving_frames, shows_movement
from ..videos import Bytes, VideoWindow
from .changes import ChangeReader, choose_step_s

if TYPE_CHECKING:
    from typing import Self  # an export also runs on Python 3.10

PARTS: Final = 12
"""A window begins and ends at one of so many equal parts of its span."""
_PREDICTION_STARTS: Final = {12: (0,), 6: (0, 6), 3: (1, 3, 5, 7, 8), 2: (0, 2, 4, 6, 8, 10)}
_OTHER_STARTS: Final = {6: (3,), 4: (0, 2, 4, 6, 8), 3: (0, 2, 4, 6, 9), 2: (1, 3, 5, 7, 9)}
WINDOWS: Final = tuple(
    (start, start + length)
    for starts_by_length in (_PREDICTION_STARTS, _OTHER_STARTS)
    for length, starts in starts_by_length.items()
    for start in starts
)
"""The first part of each window, and the one after its last. The sums have all windows."""
PREDICTION_WINDOWS: Final = sum(map(len, _PREDICTION_STARTS.values()))
"""A prediction has only the first so many, because each window costs a pass through the backbone."""
_MAX_KEPT_FRAMES: Final = 1024


@dataclass(frozen=True, slots=True)
class WindowReader(ChangeReader):
    """Reads a clip as (windows spans, steps, side, side): the first window of all spans, then the second, and so on.

    Attributes:
        windows: how many of `WINDOWS` each span has.
        cuts_pauses: whether the windows divide only the time in which something moves.
        span_s: see `Settings`.
        max_spans: limits the memory. More movement makes the spans longer.
    """

    windows: int = len(WINDOWS)
    cuts_pauses: bool = False
    span_s: float = 0.0
    max_spans: int = 4

    @classmethod
    def from_settings(cls, settings: Any) -> Self:
        """The reader of training clips."""
        plain = ChangeReader.from_settings(settings)
        return cls(plain.steps, plain.side, cuts_pauses=settings.span_s > 0, span_s=settings.span_s)

    def __call__(self, path: Path) -> Bytes:
        """Read a whole file. A still one raises `DataError`."""
        maps = ChangeReader.__call__(self, path)
        if not len(maps):
            raise DataError(f"{path}: nothing moves in this video, and the preset loose sees only movement")
        return maps

    def read_window(self, window: VideoWindow) -> Bytes:
        """Read a part of a video as one clip. With `cuts_pauses`, a still one has no windows."""
        changes, spans = self._measure_movement(window)
        if self.cuts_pauses and not any(map(shows_movement, changes)):
            return np.zeros((0, *self.shape), np.uint8)
        parts = spans * PARTS
        maps = []
        for start, end in WINDOWS[: self.windows]:
            for offset in range(0, parts, PARTS):
                first = (offset + start) * len(changes) // parts
                stop = math.ceil((offset + end) * len(changes) / parts)
                maps.append(self._condense(changes[first:stop]))
        return np.stack(maps)

    def _measure_movement(self, window: VideoWindow) -> tuple[Bytes, int]:
        """The changes that the windows divide, and the number of spans."""
        length_s = min(window.end_s, window.video.length_s) - window.start_s
        if not self.span_s or length_s <= PAUSE_S:
            _, changes = self._measure_changes(window)
            if len(changes) > 1:  # the first frame has no change
                changes = changes[1:]
            if not (self.cuts_pauses and has_pause(changes, length_s)):
                return changes, 1
        frames = _collect_evenly(iter_moving_frames(window, self.span_s))
        moved_s = frames[-1].moved_s + window.video.frame_s if frames else 0.0
        spans = self._count_spans(moved_s)
        return _measure_between_pauses(frames, choose_step_s(moved_s / spans)), spans

    def _count_spans(self, moved_s: float) -> int:
        spans = max(1, round(moved_s / self.span_s)) if self.span_s else 1
        if spans > self.max_spans:
            warn_once(
                f"a clip has more than {self.max_spans * self.span_s:g} s of movement, so its windows are stretched "
                "and may miss a short action: cut such clips, or train with a larger workload.span_s for slow actions"
            )
        return min(spans, self.max_spans)


def _collect_evenly(frames: Iterable[MovingFrame]) -> list[MovingFrame]:
    """All frames, or of very many only every second, fourth and so on."""
    kept: list[MovingFrame] = []
    stride = 1
    for number, frame in enumerate(frames):
        if number % stride == 0:
            kept.append(frame)
        if len(kept) > _MAX_KEPT_FRAMES:
            kept = kept[::2]
            stride *= 2
    return kept


def _measure_between_pauses(frames: Sequence[MovingFrame], step_s: float) -> Bytes:
    """The changes of frames that are at least `step_s` apart. None spans a pause, in which the light may change."""
    changes: list[Bytes] = []
    for _, stretch in groupby(frames, lambda frame: frame.paused_s):
        spaced: list[MovingFrame] = []
        for frame in stretch:
            if not spaced or frame.time_s - spaced[-1].time_s >= step_s:
                spaced.append(frame)
        pixels = np.stack([frame.pixels for frame in spaced])
        changes.extend(ChangeMeter().measure_clip(pixels, [frame.time_s for frame in spaced])[1:])
    return np.array(changes, np.uint8)
