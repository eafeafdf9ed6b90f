"""Measures what has moved between frames: their difference, without shake, changes of light, noise and overlays."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import numpy as np

from ..events.frames import Floats
from ..opencv import import_opencv
from ..videos import Bytes, FrameFormat
from .fixed_parts import Box, LogoFinder, StampFinder, find_picture
from .shake import ShakeTracker

FRAME_FORMAT: Final = FrameFormat(176, fit="pad")
"""Frames are compared in grey, with this longer side."""
MIN_STEP_S: Final = 0.055
"""Frames that follow sooner are skipped, so that all cameras give about 15 a second."""
_BLUR_PIXELS: Final = 0.8
_EDGE_TOLERANCE: Final = 0.08
"""So much of the contrast around a pixel may remain of an edge that stands still, after compression and alignment."""
_NOISE_PER_MEDIAN: Final = 3.0
_MIN_NOISE_LEVELS: Final = 1.5
_MAX_NOISE_LEVELS: Final = 16.0
_SAMPLE_STRIDE: Final = 6
_LIGHT_ITERATIONS: Final = 4
_MIN_LIGHT_LEVELS: Final = 0.5
_DARK_LEVELS: Final = 16
_MIN_RELIT_SHARE: Final = 0.25
_LIGHT_RIDGE: Final = 0.02
_BORDER_PIXELS: Final = 2
_MIN_PICTURE_SHARE: Final = 0.6
"""Wider bars are cut off, because they would hide the noise. Others matter only if the camera moves."""
_CLEAR_LEVELS: Final = 4
_FAINT_LEVELS: Final = 1
_SPECK_PIXELS: Final = 5
_WHOLE: Final[Box] = slice(None), slice(None)


class ChangeMeter:
    """Compares each grey frame of one camera with the frame before it. All frames must have the same size."""

    def __init__(self) -> None:
        self._shake = ShakeTracker()
        self._previous: Bytes | None = None
        self._blurred: tuple[Box, Floats] | None = None
        self._logos: LogoFinder  # the first frame gives both their shape
        self._stamps: StampFinder

    def measure(self, frame: Bytes, time_s: float | None = None) -> Bytes:
        """By how many grey levels each pixel has changed because something moved. The first frame has no change.

        Logos are left out as soon as they are known. So is a time stamp, if the frames have times.
        """
        change = self._compare(frame)
        if time_s is not None:
            self._stamps.add(change, time_s)
        return self._remove_fixed_parts(change)

    def measure_clip(self, frames: Bytes, times_s: Sequence[float]) -> Bytes:
        """`measure` for all frames, of which the later ones also show what is fixed in the earlier ones."""
        changes = []
        for frame, time_s in zip(frames, times_s, strict=True):
            changes.append(self._compare(frame))
            self._stamps.add(changes[-1], time_s)
        return np.stack([self._remove_fixed_parts(change) for change in changes])

    def _remove_fixed_parts(self, change: Bytes) -> Bytes:
        return self._logos.remove(self._stamps.remove(change))

    def _compare(self, frame: Bytes) -> Bytes:
        cv2 = import_opencv()
        earlier = self._previous
        self._previous = frame
        levels = np.zeros_like(frame)
        if earlier is None:
            self._logos = LogoFinder(frame.shape)
            self._stamps = StampFinder(frame.shape)
            return levels
        picture = find_picture(cv2.max(earlier, frame))
        has_wide_bars = frame[picture].size < _MIN_PICTURE_SHARE * frame.size
        box = picture if has_wide_bars else _WHOLE
        before = self._blurred[1] if self._blurred and self._blurred[0] == box else _blur(earlier[box])
        after = _blur(frame[box])
        self._blurred = box, after
        visible = None
        if (transform := self._shake.estimate(earlier[box], frame[box])) is None:
            self._logos.count_still_frame()
        else:
            plain = cv2.absdiff(before, after)
            before, visible = _warp(before, transform, _WHOLE if has_wide_bars else picture)
            self._logos.add(box, plain * visible, cv2.absdiff(before, after) * visible)
        change = cv2.min(cv2.absdiff(before, after), cv2.absdiff(_match_light(before, after), after))
        edges = cv2.morphologyEx(after, cv2.MORPH_GRADIENT, np.ones((3, 3), np.uint8))
        change -= _estimate_noise(change) + np.float32(_EDGE_TOLERANCE) * edges
        levels[box] = cv2.convertScaleAbs(cv2.max(change, 0.0))
        if visible is not None:
            levels[box] *= visible
        return levels


def measure_moving_shares(change: Bytes) -> tuple[float, float]:
    """The shares of a map of change that move clearly, and at least faintly. Specks do not count."""
    cv2 = import_opencv()
    smooth = cv2.blur(cv2.medianBlur(change, 3), (_SPECK_PIXELS, _SPECK_PIXELS))
    clear, faint = (int(np.count_nonzero(smooth > levels)) for levels in (_CLEAR_LEVELS, _FAINT_LEVELS))
    return clear / change.size, faint / change.size


def _blur(frame: Bytes) -> Floats:
    blurred: Floats = import_opencv().GaussianBlur(frame.astype(np.float32), (5, 5), _BLUR_PIXELS)
    return blurred


def _warp(frame: Floats, transform: Floats, picture: Box) -> tuple[Floats, Bytes]:
    """A frame as the moved camera would have seen it, and 1 where both positions show the scene, and no bar."""
    cv2 = import_opencv()
    size = frame.shape[::-1]
    margin = _BORDER_PIXELS + int(np.abs(transform @ (size[0] / 2, size[1] / 2, 1) - np.divide(size, 2)).max())
    visible = np.zeros(frame.shape, np.uint8)
    visible[picture][margin:-margin, margin:-margin] = 1
    return cv2.warpAffine(frame, transform, size, borderMode=cv2.BORDER_REPLICATE), visible


def _match_light(before: Floats, after: Floats) -> Floats:
    """The first frame in the light of the second: an offset, a curve, and a gain that varies smoothly with the place.

    The fit is that of least absolute errors, so that what moves has little weight.
    """
    sampled = np.s_[::_SAMPLE_STRIDE, ::_SAMPLE_STRIDE]
    differences = (after[sampled] - before[sampled]).ravel()
    is_lit = after[sampled].ravel() > _DARK_LEVELS
    if np.count_nonzero(np.abs(differences[is_lit]) > _MIN_NOISE_LEVELS) <= _MIN_RELIT_SHARE * is_lit.sum():
        return before
    down = np.linspace(-1, 1, before.shape[0], dtype=np.float32)[:, None]
    across = np.linspace(-1, 1, before.shape[1], dtype=np.float32)[None]
    grey = before[sampled] / 255
    y = down[sampled]
    x = across[sampled]
    terms = np.stack([np.ones_like(grey), grey, grey * grey, grey * x, grey * x * x, grey * y, grey * y * y])
    terms = terms.reshape(len(terms), -1)
    errors = differences
    for _ in range(_LIGHT_ITERATIONS):
        weighted = terms / np.maximum(np.abs(errors), _MIN_LIGHT_LEVELS)
        fit = np.linalg.solve(weighted @ terms.T + _LIGHT_RIDGE * np.eye(len(terms)), weighted @ differences)
        errors = differences - fit @ terms
    gain, curve, by_x, by_xx, by_y, by_yy = (fit[1:] / 255).tolist()
    gains = (1 + gain + across * (by_x + by_xx * across)) + down * (by_y + by_yy * down)
    lit: Floats = np.minimum(before * (gains + curve / 255 * before) + float(fit[0]), 255)
    return lit


def _estimate_noise(change: Floats) -> float:
    """The change that noise rarely exceeds, in grey levels. Most of a frame stands still."""
    sample = np.sort(change[::_SAMPLE_STRIDE, ::_SAMPLE_STRIDE], axis=None)
    return min(max(_NOISE_PER_MEDIAN * float(sample[len(sample) // 2]), _MIN_NOISE_LEVELS), _MAX_NOISE_LEVELS)
