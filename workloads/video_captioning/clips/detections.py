"""Reads the boxes of an object detector, in the MOTChallenge format that detectors and trackers write."""

from __future__ import annotations

import math
from collections import defaultdict
from pathlib import Path

import numpy as np

from neurofed.errors import DataError
from neurofed.storage.text_files import read_numbers
from workloads.data.videos import frame_size, read_video
from workloads.video_captioning.clips.regions import Regions, collect_regions, suppress_overlaps
from workloads.video_captioning.settings import Settings

_ROW_FORMAT = "FRAME,ID,LEFT,TOP,WIDTH,HEIGHT[,SCORE] with frames from 1 and sizes in pixels"


def read_detections(path: Path, video: Path, settings: Settings) -> Regions:
    """The best boxes in the frames of a video that the model sees, in the size in which it sees them.

    Raises:
        DataError: if a row is wrong, or no box is in these frames.
    """
    s, decoded = settings, read_video(video, settings.size)
    boxes, scale = _read_boxes(path), np.array([s.size / side for side in frame_size(video) * 2], np.float32)
    frame_numbers = decoded.select_indices(s.frames) + 1
    frames = [np.array(boxes[int(number)], np.float32).reshape(-1, 5) for number in frame_numbers]
    regions = collect_regions(
        [rows[suppress_overlaps(rows[:, :4], rows[:, 4]), :4] * scale for rows in frames], s.objects, s.size, s.size
    )
    if not regions.present.any():
        raise DataError(
            f"{path} has no box inside the frames {', '.join(map(str, frame_numbers))} of {video.name}; "
            f"write rows {_ROW_FORMAT}"
        )
    return regions


def _read_boxes(path: Path) -> defaultdict[int, list[tuple[float, ...]]]:
    """Left, top, right, bottom and score of each box."""
    boxes: defaultdict[int, list[tuple[float, ...]]] = defaultdict(list)
    for line, cells in read_numbers(path, "a table of boxes", DataError):
        try:
            frame, _, left, top, width, height, score = map(float, [*cells, "1"][:7])
            valid = frame.is_integer() and frame >= 1 and min(width, height) >= 0
        except ValueError:
            valid = False
        if not valid or not math.isfinite(left + top + width + height + score):
            raise DataError(f"{path}, line {line}: expected {_ROW_FORMAT}, got {','.join(cells)[:80]!r}")
        boxes[int(frame)].append((left, top, left + width, top + height, score))
    return boxes
