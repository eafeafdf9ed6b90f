"""Finds the parts of a picture that belong to the recording and not to the scene: bars, logos and time stamps."""

from __future__ import annotations

import math
from typing import Final

import numpy as np
from numpy.typing import NDArray

from ..events.frames import Floats
from ..opencv import import_opencv
from ..videos import Bytes

Box = tuple[slice, slice]
_BLACK_LEVEL: Final = 20
_MAX_BAR_LIT_SHARE: Final = 0.1
"""A bar may have a line of text."""
_MIN_EDGE_LIT_SHARE: Final = 0.7
"""The picture begins along nearly the whole bar. A person before a black background does not."""
_MIN_PICTURE_PIXELS: Final = 32
_RIM_SHARE: Final = 0.2
"""Logos and stamps lie so near to the rim. A subject that the camera follows does not."""
_MIN_MOVED_FRAMES: Final = 4
_REMEMBERED_FRAMES: Final = 60
_LOGO_FACTOR: Final = 3.0
_LOGO_LEVELS: Final = 12.0
_LOGO_REACH_PIXELS: Final = 11
_ALIGNED_LEVELS: Final = 1.0
_MIN_ALIGNED_SHARE: Final = 0.3
_ALIGNED_FACTOR: Final = 4.0
"""Aligning must help in so many more pixels than it harms. Otherwise it follows a subject before a still scene."""
_TICK_S: Final = 1.0
_TICK_LEVELS: Final = 6
_DIGIT_LEVELS: Final = 24
"""At least one tick changes a digit so much."""
_QUIET_PIXELS: Final = 21
"""Between two ticks, nothing changes in a square of this side. A rhythmic movement passes through it."""
_DIGIT_PIXELS: Final = 7
_MAX_DIGITS_SHARE: Final = 0.03
_STAMP_REACH_PIXELS: Final = 97, 5
"""Columns and rows around the seconds in which the other digits lie."""
_SURE_TICKS: Final = 5


def find_picture(frame: Bytes) -> Box:
    """The rows and columns of a grey frame that lie between its black bars."""
    is_lit = frame > _BLACK_LEVEL
    rows, columns = (_find_inside(is_lit.mean(axis)) for axis in (1, 0))
    return rows, columns


def _find_inside(lit_shares: NDArray[np.float64]) -> slice:
    start = _measure_bar(lit_shares)
    end = len(lit_shares) - _measure_bar(lit_shares[::-1])
    if end - start < _MIN_PICTURE_PIXELS or lit_shares[start:end].mean() < _MIN_EDGE_LIT_SHARE:
        return slice(0, len(lit_shares))
    return slice(start, end)


def _measure_bar(lit_shares: NDArray[np.float64]) -> int:
    """The lines of a bar at the start, with the one in which it blends into the picture."""
    edge = int(np.argmax(lit_shares >= _MIN_EDGE_LIT_SHARE))
    if edge < 2 or lit_shares[edge - 2] > 0 or lit_shares[: edge - 1].mean() > _MAX_BAR_LIT_SHARE:
        return 0
    return edge + 1


class LogoFinder:
    """Finds what stays in its place near the rim while the camera moves. Aligning the frames would make it move."""

    def __init__(self, shape: tuple[int, ...]) -> None:
        self._mean_differences = np.zeros((2, *shape), np.float32)
        self._is_rim = np.ones(shape, bool)
        rows, columns = (round(_RIM_SHARE * length) for length in shape)
        self._is_rim[rows : shape[0] - rows, columns : shape[1] - columns] = False
        self._frames = 0
        self._moved_frames = 0
        self._is_scene: Bytes | None = None

    def count_still_frame(self) -> None:
        """Note that the camera has not moved."""
        self._frames += 1

    def add(self, box: Box, plain: Floats, aligned: Floats) -> None:
        """Take the differences of two frames of a moving camera: as they are, and after aligning the scene."""
        self._frames += 1
        self._moved_frames += 1
        for mean, new in zip(self._mean_differences, (plain, aligned), strict=True):
            mean[box] += (new - mean[box]) / min(self._moved_frames, _REMEMBERED_FRAMES)
        plain, aligned = self._mean_differences
        is_logo = (aligned - _LOGO_FACTOR * plain > _LOGO_LEVELS) & self._is_rim
        self._is_scene = None
        if is_logo.any() and self._is_shaking(plain[box] - aligned[box]):
            self._is_scene = 1 - _widen(is_logo, _LOGO_REACH_PIXELS, _LOGO_REACH_PIXELS)

    def _is_shaking(self, gains: Floats) -> bool:
        if self._moved_frames < max(_MIN_MOVED_FRAMES, min(self._frames / 2, _REMEMBERED_FRAMES)):
            return False
        helped, harmed = float(np.mean(gains > _ALIGNED_LEVELS)), float(np.mean(gains < -_ALIGNED_LEVELS))
        return helped > max(_MIN_ALIGNED_SHARE, _ALIGNED_FACTOR * harmed)

    def remove(self, changes: Bytes) -> Bytes:
        """One or several maps of change, without the logos that are known by now."""
        return changes if self._is_scene is None else changes * self._is_scene


class StampFinder:
    """Finds the seconds of a time stamp: a small place near the top or the bottom that changes once a second."""

    def __init__(self, shape: tuple[int, ...]) -> None:
        rim = max(1, round(_RIM_SHARE * shape[0]))
        self._rows = np.r_[:rim, shape[0] - rim : shape[0]]
        self._shape = shape
        self._changed_s = np.full((2 * rim, shape[1]), math.nan)
        self._ticks = np.zeros(self._changed_s.shape, np.int64)
        self._changes = np.zeros_like(self._ticks)
        self._is_strong = np.zeros(self._changed_s.shape, bool)
        self._first_s = math.nan
        self._time_s = math.nan
        self._step_s = 0.0

    def add(self, change: Bytes, time_s: float) -> None:
        """Take the change of the next frame."""
        if math.isnan(self._first_s):
            self._first_s = self._time_s = time_s
        self._step_s = max(min(time_s - self._time_s, _TICK_S), 0.9 * self._step_s)
        self._time_s = time_s
        is_changed = change[self._rows] > _TICK_LEVELS
        if is_changed.any():
            near = _widen(is_changed, _QUIET_PIXELS, _QUIET_PIXELS) > 0
            is_in_time = np.abs(time_s - self._changed_s[near] - _TICK_S) <= 1.1 * self._step_s
            self._ticks[near] = np.where(is_in_time, self._ticks[near] + 1, 1)
            self._changes[near] += 1
            self._changed_s[near] = time_s
            self._is_strong[near & (self._ticks == 1)] = False
            self._is_strong |= _widen(change[self._rows] > _DIGIT_LEVELS, _DIGIT_PIXELS, _DIGIT_PIXELS) > 0

    def remove(self, change: Bytes) -> Bytes:
        """A map of change without the stamp that is known by now, if its seconds have changed."""
        if not self._ticks.any() or not change[self._rows].any():
            return change
        seconds = math.floor((self._time_s - self._first_s) / _TICK_S)
        has_only_ticked = (self._ticks == self._changes) & (self._ticks >= max(2, seconds))
        is_digit = (has_only_ticked | (self._ticks >= _SURE_TICKS)) & (self._time_s - self._changed_s < 2 * _TICK_S)
        is_digit &= self._is_strong
        if not change[self._rows][is_digit].any() or is_digit.sum() > _MAX_DIGITS_SHARE * change.size:
            return change
        is_stamp = np.zeros(self._shape, bool)
        is_stamp[self._rows] = is_digit
        return change * (1 - _widen(is_stamp, *_STAMP_REACH_PIXELS))


def _widen(mask: NDArray[np.bool_], columns: int, rows: int) -> Bytes:
    widened: Bytes = import_opencv().dilate(mask.view(np.uint8), np.ones((rows, columns), np.uint8))
    return widened
