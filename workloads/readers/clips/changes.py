"""Reads a video as maps of change: in one square around its movement, and in steps of equal amounts of change."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import numpy as np

from .. import events
from ..events.frames import Floats
from ..host import DataError
from ..motion.change import FRAME_FORMAT, MIN_STEP_S, ChangeMeter
from ..opencv import import_opencv
from ..videos import Bytes, DecodedVideo, VideoWindow
from .other_people import remove_bystanders, remove_passer_by

if TYPE_CHECKING:
    from typing import Self  # an export also runs on Python 3.10

STEPS_PER_INTERVAL: Final = 2
MAX_VIEWS: Final = 3
_MIN_FRAMES: Final = 13
_MAX_FRAMES: Final = 96
_CELL_PIXELS: Final = 4
_WEAK_SHARE: Final = 0.15
"""Changes below this share of the clip's strong ones decide neither the square nor the steps."""
_OUTSIDE_SHARE: Final = 0.02
_MARGIN_FACTOR: Final = 1.2
_MIN_SIDE_SHARE: Final = 1 / 6
_PAUSE_WEIGHT: Final = 0.25
"""Time without change counts this much, relative to the clip's mean change."""
_HALF_SATURATION: Final = 0.3
_MIN_CONTRAST_LEVELS: Final = 8.0
_FAINT_LEVELS: Final = 2.0


@dataclass(frozen=True, slots=True)
class ChangeReader:
    """Reads the views of a clip (V, steps, side, side). The first has all changes; others leave somebody out."""

    steps: int
    side: int

    @classmethod
    def from_settings(cls, settings: Any) -> Self:
        """The reader of a task. Its maps are finer than the network's images, so that they can be warped."""
        return cls(STEPS_PER_INTERVAL * settings.frames, settings.size * 4 // 3)

    @property
    def shape(self) -> tuple[int, int, int]:
        """That of one view."""
        return self.steps, self.side, self.side

    @property
    def cache_key(self) -> str:
        return f"{self!r}, without fixed parts"

    def __call__(self, path: Path) -> Bytes:
        """Read a whole file. Errors are those of `Video`."""
        if path.suffix.lower() in events.ENDINGS:
            raise DataError(f"{path}: workload.fine_tune needs videos, but this is an event recording")
        with FRAME_FORMAT.open(path) as video:
            return self.read_window(video.as_window())

    def read_window(self, window: VideoWindow) -> Bytes:
        """Read a part of a video that is open in `FRAME_FORMAT`."""
        frames, changes = self._measure_changes(window)
        if len(frames) > 1:  # the first has no change
            changes = changes[1:]
            frames = frames[1:]
        views = (changes, remove_passer_by(changes, frames), remove_bystanders(changes))
        return np.stack([self._condense(view) for view in views if view is not None])

    def decode_frames(self, path: Path) -> None:
        """Decode the frames that reading a video takes, with its errors and warnings. Nothing is computed of them."""
        with FRAME_FORMAT.open(path) as video:
            self.sample_frames(video.as_window())

    def sample_frames(self, window: VideoWindow) -> DecodedVideo:
        """Evenly spaced frames, with their black bars."""
        window.select_indices(1, following=1)  # refuses a video of one frame
        length_s = min(window.end_s, window.video.length_s) - window.start_s
        return window.video.read_spaced(choose_step_s(length_s), window.start_s, window.end_s)

    def _measure_changes(self, window: VideoWindow) -> tuple[Bytes, Bytes]:
        """Evenly spaced frames, and the change of each."""
        padded, times_s = self.sample_frames(window)
        frames = window.video.scaler.remove_bars(padded)
        return frames, ChangeMeter().measure_clip(frames, times_s.tolist())

    def _condense(self, changes: Bytes) -> Bytes:
        """The roots of the changes in each step, scaled so that the largest is 255."""
        if not changes.any():
            return np.zeros(self.shape, np.uint8)
        saturated = saturate(changes)
        roots = np.sqrt(self._sum_steps(saturated, select_strong(saturated)))
        levels: Bytes = np.rint(roots * (255 / max(roots.max(), 1e-6))).astype(np.uint8)
        return levels

    def _sum_steps(self, saturated: Floats, strong: Floats) -> Floats:
        """The changes in the square and the steps that the strong ones decide."""
        cv2 = import_opencv()
        top, left, side = _find_square(strong.sum(0))
        rows, columns = saturated.shape[1:]
        borders = np.maximum((-top, top + side - rows, -left, left + side - columns), 0).tolist()
        squares = []
        for change in saturated[:, max(top, 0) : top + side, max(left, 0) : left + side]:
            square = cv2.copyMakeBorder(change, *borders, cv2.BORDER_CONSTANT)
            squares.append(cv2.resize(square, (self.side, self.side), interpolation=cv2.INTER_AREA))
        return np.tensordot(_divide_time(strong.sum((1, 2)), self.steps), np.array(squares), 1)


def choose_step_s(length_s: float) -> float:
    """The least time between the frames that are compared in a clip of this length."""
    return min(max(MIN_STEP_S, length_s / _MAX_FRAMES), length_s / _MIN_FRAMES)


def saturate(changes: Bytes) -> Floats:
    """From 0 to 1. Whether a place has changed matters more than its contrast, which depends on the background."""
    levels = np.arange(256, dtype=np.float32)
    half = _HALF_SATURATION * max(_MIN_CONTRAST_LEVELS, float(np.quantile(changes.max((1, 2)), 0.75)))
    table = levels / (levels + half) * levels / (levels + _FAINT_LEVELS)
    saturated: Floats = import_opencv().LUT(changes.reshape(len(changes), -1), table).reshape(changes.shape)
    return saturated


def select_strong(changes: Floats) -> Floats:
    """What exceeds the weak changes, in cells of some pixels."""
    cv2 = import_opencv()
    rows, columns = (-length % _CELL_PIXELS for length in changes.shape[1:])
    scale = 1 / _CELL_PIXELS
    padded = np.pad(changes, ((0, 0), (0, rows), (0, columns)))
    cells = np.stack([cv2.resize(change, None, fx=scale, fy=scale, interpolation=cv2.INTER_AREA) for change in padded])
    strong: Floats = (cells - _WEAK_SHARE * np.quantile(cells.max((1, 2)), 0.9)).clip(0)
    return strong


def _find_square(cells: Floats) -> tuple[int, int, int]:
    """Top, left and side of the square around nearly all change, in pixels. It may reach beyond the frame."""
    ends = []
    for profile in (cells.sum(1), cells.sum(0)):
        shares = np.concatenate([[0.0], profile.cumsum()]) / profile.sum()
        ends.append(np.interp((_OUTSIDE_SHARE, 1 - _OUTSIDE_SHARE), shares, _CELL_PIXELS * np.arange(len(shares))))
    side = max(_MARGIN_FACTOR * np.diff(ends).max(), _MIN_SIDE_SHARE * _CELL_PIXELS * max(cells.shape))
    top, left = np.mean(ends, 1) - side / 2
    return round(top), round(left), round(side)


def _divide_time(amounts: Floats, steps: int) -> Floats:
    """(steps, T): the share of each frame's change that belongs to each step."""
    weights = amounts + _PAUSE_WEIGHT * amounts.mean()
    starts = weights.cumsum() - weights
    passed = (np.linspace(0, weights.sum(), steps + 1)[:, None] - starts) / weights
    return np.asarray(np.diff(passed.clip(0, 1), axis=0), np.float32)
