"""Proposes which changes in a clip may be those of somebody else: a passer-by, or a bystander.

Geometry cannot tell a passer-by from a hand that sweeps across the frame, nor a bystander from a second hand. So these
are only proposals, and the model takes one if it makes the clip more like its training clips.
"""

from __future__ import annotations

from typing import Final

import numpy as np
from numpy.typing import NDArray

from ..opencv import import_opencv
from ..videos import Bytes

_CELL_PIXELS: Final = 2
_MIN_MOVING_LEVELS: Final = 3
_MIN_TRAVEL_SHARE: Final = 0.2
_MAX_TRAVEL_SHARE: Final = 5.0
"""How far a passer-by gets during a clip, in widths of the frame."""
_SPEEDS: Final = 40
_BODY_SHARE: Final = 0.14
_REACH_SHARE: Final = 0.22
"""The usual width of a passer-by, and the farthest that a limb is from the path, in widths of the frame."""
_MIN_PRESENCE: Final = 0.8
_MIN_PASSING_CONTRAST: Final = 2.0
_OUTLINE_CELLS: Final = 5
_OUTLINE_QUANTILE: Final = 0.6
_USUAL_QUANTILE: Final = 0.8
_USUAL_FACTOR: Final = 1.2
_HIDDEN_SHARE: Final = 0.1
_SURROUNDING_PIXELS: Final = 15
_NEAR_PIXELS: Final = 9
_LIMB_SWING_PIXELS: Final = 13
_OTHER_GREY_LEVELS: Final = 12
_MIN_FRAMES: Final = 5
_MIN_REST_SHARE: Final = 0.02
_MIN_PERSON_SHARE: Final = 0.05
_MAX_OFFSET_RATIO: Final = 0.67
_MAX_SYNCHRONY: Final = 0.7
_GAP_SHARE: Final = 0.1
_MAX_GAP_DEPTH: Final = 0.65
"""Between two people, the change is at most this share of the peak of each."""
_MAX_FURTHER_GAP_DEPTH: Final = 0.25
"""A third person needs a clearer gap, because the two arms of one have a gap too."""


def remove_passer_by(changes: Bytes, frames: Bytes) -> Bytes | None:
    """Changes (T, H, W) without something that crosses their frames at a steady pace. None if nothing does."""
    cv2 = import_opencv()
    moving = (changes[:, ::_CELL_PIXELS, ::_CELL_PIXELS] > _MIN_MOVING_LEVELS).astype(np.uint8)
    path = _find_path(moving)
    if path is None:
        return None
    # The outline is what keeps moving along with the path. It is generous, so all outside it is the subject's
    outline = _follow_path(_dilate_each(moving, _OUTLINE_CELLS), path, _OUTLINE_QUANTILE)
    covered = _dilate_each(outline, _OUTLINE_CELLS).repeat(_CELL_PIXELS, 1).repeat(_CELL_PIXELS, 2)
    outside = changes * (1 - covered[:, : changes.shape[1], : changes.shape[2]])
    if outside.sum() < _MIN_REST_SHARE * changes.sum():
        return None
    # Inside it, the subject has what exceeds the usual changes of the passer-by, and the places that hide those
    usual = _follow_path(_dilate_each(changes, 3), _CELL_PIXELS * path, _USUAL_QUANTILE)
    is_hiding = np.minimum(changes, usual).sum(0) < _HIDDEN_SHARE * usual.sum(0)
    usual *= 1 - cv2.erode(is_hiding.astype(np.uint8), _make_kernel(3))
    places = cv2.dilate(outside.max(0), _make_kernel(3))
    surroundings = cv2.dilate(places, _make_kernel(_SURROUNDING_PIXELS))
    kept = []
    for change, passing in zip(changes, usual, strict=True):
        excess = cv2.addWeighted(change, 1, passing, -_USUAL_FACTOR, 0)
        solid = cv2.morphologyEx(excess, cv2.MORPH_OPEN, _make_kernel(3))
        kept.append(np.maximum(np.minimum(excess, places), np.minimum(solid, surroundings)))
    # It also has the pixels that look neither like the scene nor like the passer-by
    near = cv2.dilate(np.max(kept, 0), _make_kernel(_NEAR_PIXELS))
    result: Bytes = np.maximum(kept, np.minimum(changes * _find_other_greys(frames, _CELL_PIXELS * path), near))
    return result


def _find_other_greys(frames: Bytes, path: NDArray[np.int64]) -> Bytes:
    """1 where a frame, or the one before it, has neither the usual grey of its place nor that of the passer-by."""
    cv2 = import_opencv()
    scene = np.sort(frames, 0, kind="stable")[len(frames) // 2]
    swing = _make_kernel(_LIMB_SWING_PIXELS)
    masks = []
    for frame, passer_by in zip(frames, _follow_path(frames, path, 0.5), strict=True):
        expected = (scene, passer_by, cv2.dilate(passer_by, swing), cv2.erode(passer_by, swing))
        is_other = np.min([cv2.absdiff(frame, grey) for grey in expected], 0) > _OTHER_GREY_LEVELS
        masks.append(cv2.morphologyEx(is_other.astype(np.uint8), cv2.MORPH_OPEN, _make_kernel(3)))
    return _dilate_each(np.maximum(masks, masks[:1] + masks[:-1]), 3)


def _make_kernel(side: int) -> Bytes:
    return np.ones((side, side), np.uint8)


def _dilate_each(maps: Bytes, side: int) -> Bytes:
    cv2 = import_opencv()
    return np.stack([cv2.dilate(image, _make_kernel(side)) for image in maps])


def _find_path(moving: Bytes) -> NDArray[np.int64] | None:
    """The column of a passer-by in each frame: the straight line through space and time with the most movement."""
    cv2 = import_opencv()
    frames, _, width = moving.shape
    profiles = cv2.blur(moving.sum(1, dtype=np.float32), (int(_BODY_SHARE * width) | 1, 1))
    passing = np.sqrt((profiles - np.quantile(profiles, 0.25, axis=0)).clip(0))
    padded = np.pad(passing, ((0, 0), (1, 1)))
    steps = np.arange(frames)
    travels = width * np.geomspace(_MIN_TRAVEL_SHARE, _MAX_TRAVEL_SHARE, _SPEEDS)
    best_score = 0.0
    path: NDArray[np.int64] | None = None
    for travel in (*travels, *-travels):
        offsets = np.rint(travel * steps / frames).astype(np.int64)
        paths = np.arange(-offsets.max(), width - offsets.min())[:, None] + offsets
        # The weight lets a short crossing win against a slow line through the subject
        scores = padded[steps, paths.clip(-1, width) + 1].sum(1) * max(1.0, abs(travel) / width) ** 0.8
        if scores.max() > best_score:
            best_score = scores.max()
            path = paths[scores.argmax()]
    if path is None:
        return None
    visible = (path >= 0) & (path < width)
    along = profiles[steps[visible], path[visible]]
    if len(along) < _MIN_FRAMES or np.mean(along > np.quantile(along, 0.75) / 4) < _MIN_PRESENCE:
        return None
    # A passer-by leaves the places that it has visited, but the subject's places move all the time
    is_passing = along > _MIN_PASSING_CONTRAST * np.quantile(profiles, 0.25, axis=0)[path[visible]]
    visited = path[visible][is_passing & (along > np.quantile(along, 0.75) / 4)]
    if len(visited) / len(along) * np.ptp(path[visible]) < _MIN_TRAVEL_SHARE * width:
        return None
    return path


def _follow_path(maps: Bytes, path: NDArray[np.int64], quantile: float) -> Bytes:
    """A quantile over time of maps (T, H, W), as a camera that follows the path sees them; put back along the path."""
    frames, height, width = maps.shape
    reach = int(_REACH_SHARE * width)
    columns = path[:, None] + np.arange(-reach, reach + 1)
    visible = (columns >= 0) & (columns < width)
    steps, offsets = visible.nonzero()
    followed = np.zeros((*columns.shape, height), np.uint8)
    followed[visible] = maps[steps, :, columns[visible]]
    followed.sort(0, kind="stable")
    ranks = (frames - 1 - (1 - quantile) * visible.sum(0)).astype(int)  # what is out of view is 0, and comes first
    result = np.zeros_like(maps)
    result[steps, :, columns[visible]] = followed[ranks[offsets], offsets]
    return result


def remove_bystanders(changes: Bytes) -> Bytes | None:
    """Of changes (T, H, W) in places side by side, those nearest to the middle. None if all may be one person's."""
    cv2 = import_opencv()
    profile = (changes > _MIN_MOVING_LEVELS).sum((0, 1), dtype=np.float32)
    if not profile.any():
        return None
    profile = cv2.blur(profile[None], (int(_GAP_SHARE * len(profile)) | 1, 1))[0]
    places = _split_at_gaps(profile, range(len(profile)), _MAX_GAP_DEPTH)
    if len(places) == 1:
        return None
    offsets = {place: abs(np.average(place, weights=profile[place]) - len(profile) / 2) for place in places}
    central, second, *_ = sorted(places, key=offsets.__getitem__)
    # Half of a gesture with two hands may look just like another class, so the model cannot decide this
    if offsets[central] > _MAX_OFFSET_RATIO * offsets[second]:
        return None
    if _measure_synchrony(changes[..., central], changes[..., second]) > _MAX_SYNCHRONY:
        return None
    kept = np.zeros_like(changes)
    kept[..., central.start : central.stop] = changes[..., central.start : central.stop]
    return kept


def _measure_synchrony(first: Bytes, second: Bytes) -> float:
    """From -1 to 1: whether two places (T, H, W) move at the same heights at the same times."""
    patterns = []
    for changes in (first, second):
        rows = (changes > _MIN_MOVING_LEVELS).sum(2, dtype=np.float32)
        rows = import_opencv().blur(rows, (_NEAR_PIXELS, 3))
        varying = (rows - rows.mean(0)).ravel()
        patterns.append(varying / max(float(np.linalg.norm(varying)), 1e-6))
    return float(patterns[0] @ patterns[1])


def _split_at_gaps(profile: NDArray[np.float32], columns: range, max_depth: float) -> list[range]:
    part = profile[columns]
    lower_peak = np.minimum(np.maximum.accumulate(part), np.maximum.accumulate(part[::-1])[::-1])
    smaller_side = np.minimum(part.cumsum() - part, part.sum() - part.cumsum())
    depths = np.where(smaller_side > _MIN_PERSON_SHARE * profile.sum(), part / lower_peak.clip(1e-6), 1)
    gap = int(depths.argmin())
    if depths[gap] > max_depth:
        return [columns]
    sides = (columns[:gap], columns[gap:])
    return [place for side in sides for place in _split_at_gaps(profile, side, _MAX_FURTHER_GAP_DEPTH)]
