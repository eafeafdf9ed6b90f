"""Finds what moves in a video: it removes the camera's motion, follows the moving region, and describes its flow.

The descriptors are those of Wang and Schmid (ICCV 2013): histograms of the flow, of its boundaries, and of edges.
"""

from __future__ import annotations

from functools import reduce
from typing import Final, NamedTuple

import numpy as np

from ..events.frames import Floats
from ..opencv import import_opencv
from ..videos import Bytes

FLOW_SIDE: Final = 96
"""Rows and columns of the images between which the flow is computed."""
DIRECTIONS: Final = 8
_CELLS, _FINE_CELLS = 4, 12
HISTOGRAM_SHAPE: Final = (3 * DIRECTIONS, _CELLS, _CELLS)
FINE_HISTOGRAM_SHAPE: Final = (4 * DIRECTIONS, _FINE_CELLS, _FINE_CELLS)
_MAX_FLOW_PIXELS, _MAX_BOUNDARY_PIXELS, _MAX_EDGE_LEVELS = 16.0, 4.0, 64.0
_EDGE_SHARPNESS = 8
_PAIRWISE_SUM_LENGTH = 8
"""NumPy is slow on shorter axes. It adds them in order, so a sum of slices has the same bits."""
_TRACKED_POINTS_A_SIDE, _MIN_TRACKED_POINTS = 12, 36
_BLUR_SHARE = 0.006
"""Differences are blurred by this share of the side, which removes the noise of single pixels."""
_NOISE_FACTOR, _MIN_CHANGE_LEVELS, _MIN_CHANGE_SHARE = 4.0, 3.0, 0.15
"""A change counts above this multiple of a frame's median, these grey levels, and this share of the clip's largest."""
_CLIP_SHARE = 0.2
"""Weight of the whole clip's changes in each frame's. The region then stays with someone who pauses."""
_SPREAD_QUANTILE, _SIDE_PER_SPREAD, _MIN_SIDE_SHARE = 0.75, 5.0, 1 / 6


class SquareRegion(NamedTuple):
    """A part of a frame, in pixels."""

    top: int
    left: int
    side: int

    def crop(self, frame: Bytes) -> Bytes:
        """This part of a frame (S, S, ...)."""
        return frame[self.top : self.top + self.side, self.left : self.left + self.side]


def remove_camera_motion(before: Bytes, after: Bytes) -> Bytes:
    """The grey frame `after`, as the camera of `before` would have seen it. It undoes shifts, rotation and zoom."""
    cv2 = import_opencv()
    side = len(before)
    axis = np.linspace(side / 16, side * 15 / 16, _TRACKED_POINTS_A_SIDE, dtype=np.float32)
    points = np.stack(np.meshgrid(axis, axis), -1).reshape(-1, 2)
    moved, status, _ = cv2.calcOpticalFlowPyrLK(before, after, points, None, winSize=(15, 15), maxLevel=3)
    found = status[:, 0] > 0
    if found.sum() < _MIN_TRACKED_POINTS:  # a plain background: the points would follow what moves before it
        return after
    transform, _ = cv2.estimateAffinePartial2D(points[found], moved[found], ransacReprojThreshold=1.0)
    if transform is None:
        return after
    steady = before.copy()  # what has left the image does not move
    flags = cv2.INTER_LINEAR | cv2.WARP_INVERSE_MAP
    cv2.warpAffine(after, transform, (side, side), steady, flags=flags, borderMode=cv2.BORDER_TRANSPARENT)
    return steady


def find_moving_regions(before: Bytes, after: Bytes) -> list[SquareRegion]:
    """For pairs of grey frames (T, S, S): squares of one size that follow the changes. Without any, the whole frame."""
    cv2 = import_opencv()
    side = before.shape[-1]
    changes = np.subtract(after, before, dtype=np.float32)
    for change in changes:
        np.abs(cv2.GaussianBlur(change, (0, 0), _BLUR_SHARE * side), out=change)
    noise = _NOISE_FACTOR * np.median(changes[:, ::4, ::4], (1, 2), keepdims=True)
    changes -= np.maximum(noise, max(_MIN_CHANGE_LEVELS, _MIN_CHANGE_SHARE * changes.max()))
    if not changes.clip(0, np.inf, out=changes).max():
        return [SquareRegion(0, 0, side)] * len(before)
    changes += _CLIP_SHARE * changes.mean(0)
    # Quantiles, so that a clock in a corner does not pull the region away.
    places = np.arange(side)
    profiles = (changes.sum(2), changes.sum(1))
    centres = np.array([[_find_quantile(places, frame, 0.5) for frame in profile] for profile in profiles])
    spread = max(
        _find_quantile(np.abs(places - centre[:, None]).ravel(), profile.ravel(), _SPREAD_QUANTILE)
        for centre, profile in zip(centres, profiles, strict=True)
    )
    length = int(np.clip(_SIDE_PER_SPREAD * spread, _MIN_SIDE_SHARE * side, side))
    corners = np.clip(centres.T - length // 2, 0, side - length)
    return [SquareRegion(top, left, length) for top, left in corners.tolist()]


def _find_quantile(values: np.ndarray, weights: Floats, quantile: float) -> int:
    order = values.argsort(kind="stable")
    totals = weights[order].cumsum(dtype=np.float64)
    return int(values[order[np.searchsorted(totals, quantile * totals[-1])]])


def compute_histograms(flow: Floats) -> Floats:
    """Describe a flow (2, FLOW_SIDE, FLOW_SIDE) by maps of `HISTOGRAM_SHAPE`, from 0 to 1.

    The channels are the directions of the flow, of the gradient of its first part, and of that of its second part. A
    value is the square root of the mean length along a direction, so that slow movements count too.
    """
    return _pool_roots(_project_flow(flow), _CELLS)


def compute_fine_histograms(flow: Floats, grey: Bytes) -> Floats:
    """Maps of `FINE_HISTOGRAM_SHAPE`: `compute_histograms` in smaller cells, then the edges of a frame."""
    down, across = np.gradient(_pool(grey.astype(np.float32), FLOW_SIDE // 2) / np.float32(_MAX_EDGE_LEVELS))
    angles = _list_angles(np.pi)
    along = np.abs(across * np.cos(angles) + down * np.sin(angles))
    length = along.max(0)
    edges = length * (along / np.maximum(length, 1e-9)) ** _EDGE_SHARPNESS
    return _pool_roots(np.concatenate((_project_flow(flow), edges)), _FINE_CELLS)


def _project_flow(flow: Floats) -> Floats:
    smooth = _pool(flow, FLOW_SIDE // 2)
    boundaries = np.swapaxes(np.gradient(smooth, axis=(2, 1)), 0, 1) / _MAX_BOUNDARY_PIXELS
    fields = np.stack([smooth / _MAX_FLOW_PIXELS, *boundaries])
    angles = _list_angles(2 * np.pi)
    return np.concatenate(np.maximum(fields[:, :1] * np.cos(angles) + fields[:, 1:] * np.sin(angles), 0))


def _list_angles(period_rad: float) -> Floats:
    return np.arange(DIRECTIONS, dtype=np.float32)[:, None, None] * np.float32(period_rad / DIRECTIONS)


def _pool_roots(lengths: Floats, cells: int) -> Floats:
    return np.sqrt(np.minimum(_pool(lengths, cells), 1))


def _pool(maps: Floats, cells: int) -> Floats:
    side = maps.shape[-1] // cells
    rows: Floats = reduce(np.add, (maps[..., n::side, :] for n in range(side))) / side
    if side >= _PAIRWISE_SUM_LENGTH:
        means: Floats = rows.reshape(*rows.shape[:-1], cells, side).mean(-1)
    else:
        means = reduce(np.add, (rows[..., n::side] for n in range(side))) / side
    return means
