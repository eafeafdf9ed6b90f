"""Estimates how a camera has moved between two frames, from corners that are tracked."""

from __future__ import annotations

import statistics
from collections import deque
from typing import Final

import numpy as np

from ..events.frames import Floats
from ..opencv import import_opencv
from ..videos import Bytes

_CELL_PIXELS: Final = 16
"""Each cell gives at most one corner, so that a patterned shirt cannot outvote a plain room."""
_MAX_CORNERS: Final = 48
_MIN_CORNERS: Final = 6
_MIN_CORNER_STRENGTH: Final = 5e-5
_NOISE_STRENGTH_FACTOR: Final = 6.0
_SURE_CORNER_STRENGTH: Final = 1e-3
_INLIER_PIXELS: Final = 0.6
_STILL_PIXELS: Final = 0.15
_MIN_INLIER_SHARE: Final = 0.35
_MIN_SCENE_SHARE: Final = 0.25
"""Corners that enclose so much of the frame belong to the scene. Others may be those of a subject."""
_REMEMBERED_FRAMES: Final = 20
_MIN_SHAKE_PIXELS: Final = 0.5
"""Without a scene, the camera shakes only if even the calmest corners keep moving so far. A subject sways less."""
_MAX_SHAKE_SHARE: Final = 0.04
"""A subject before a plain wall may be shaken by so much of the frame. If it goes further, it moves by itself."""


class ShakeTracker:
    """Follows the movement of one camera."""

    def __init__(self) -> None:
        self._subject_offset = np.zeros(2)
        self._least_movements = deque[float](maxlen=_REMEMBERED_FRAMES)

    def estimate(self, before: Bytes, after: Bytes) -> Floats | None:
        """The affine map (2, 3) from places in a grey frame to those in the next. None if the camera stood still."""
        cv2 = import_opencv()
        corners, moved = _track_corners(before, after)
        if len(corners) < _MIN_CORNERS:
            return None
        distances = np.linalg.norm(moved - corners, axis=1)
        self._least_movements.append(float(np.sort(distances)[len(distances) // 8]))
        still_corners = np.count_nonzero(distances < _STILL_PIXELS)
        if 2 * still_corners > len(corners):
            return None
        transform, found = cv2.estimateAffinePartial2D(
            corners, moved, ransacReprojThreshold=_INLIER_PIXELS, maxIters=100
        )
        if transform is None:
            return None
        inliers = found[:, 0] > 0
        if inliers.sum() < max(_MIN_CORNERS, _MIN_INLIER_SHARE * len(corners), 2 * still_corners):
            return None
        if cv2.contourArea(cv2.convexHull(corners[inliers])) < _MIN_SCENE_SHARE * before.size:
            if statistics.median_high(self._least_movements) < _MIN_SHAKE_PIXELS:
                return None
            offset = self._subject_offset + (moved - corners)[inliers].mean(0)
            limit = _MAX_SHAKE_SHARE * max(before.shape)
            self._subject_offset = offset.clip(-limit, limit)
            transform[:, 2] -= offset - self._subject_offset
        return np.asarray(transform, np.float32)


def _track_corners(before: Bytes, after: Bytes) -> tuple[Floats, Floats]:
    """Places (N, 2) in the first frame, and where they are in the second."""
    cv2 = import_opencv()
    corners = _find_corners(before)
    if not len(corners):
        return corners, corners
    # The tracker takes a change of exposure for a movement
    exposed = cv2.convertScaleAbs(after, alpha=(cv2.mean(before)[0] + 1) / (cv2.mean(after)[0] + 1))
    criteria = (cv2.TERM_CRITERIA_COUNT | cv2.TERM_CRITERIA_EPS, 8, 0.03)
    moved, status, _ = cv2.calcOpticalFlowPyrLK(
        before, exposed, corners, None, winSize=(16, 16), maxLevel=2, criteria=criteria
    )
    found = status[:, 0] > 0
    return corners[found], moved[found]


def _find_corners(frame: Bytes) -> Floats:
    """The strongest corner of each cell, as (column, row), unless it may be noise. It searches at half the size."""
    cv2 = import_opencv()
    side = _CELL_PIXELS // 2
    strength = cv2.cornerMinEigenVal(cv2.pyrDown(frame), 3)[2:-2, 2:-2]
    rows, columns = (length // side for length in strength.shape)
    if not rows or not columns:
        return np.zeros((0, 2), np.float32)
    cells = strength[: rows * side, : columns * side].reshape(rows, side, columns, side).swapaxes(1, 2)
    cells = cells.reshape(rows * columns, -1)
    best = cells.max(1)
    noise = _NOISE_STRENGTH_FACTOR * np.sort(best)[len(best) // 10]
    chosen = np.flatnonzero(best > min(max(noise, _MIN_CORNER_STRENGTH), _SURE_CORNER_STRENGTH))
    if len(chosen) > _MAX_CORNERS:
        chosen = chosen[np.arange(_MAX_CORNERS) * len(chosen) // _MAX_CORNERS]
    inside = cells[chosen].argmax(1)
    places = np.stack([chosen % columns * side + inside % side, chosen // columns * side + inside // side], 1)
    return np.asarray(2 * (places + 2), np.float32)
