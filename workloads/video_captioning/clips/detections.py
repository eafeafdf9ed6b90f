"""Reads the boxes of an object detector, in the MOTChallenge format that detectors and trackers write."""

from __future__ import annotations

import bisect
import functools
import math
import re
from collections import defaultdict
from pathlib import Path

import numpy as np

from neurofed.errors import DataError
from workloads.data.private.file_digest import read_file_version
from workloads.data.tables import Column, Row, read_table
from workloads.readers.videos import Video, VideoWindow
from workloads.video_captioning.clips.regions import Regions, collect_regions, suppress_overlaps
from workloads.video_captioning.settings import Settings

_ROW_FORMAT = "FRAME,ID,LEFT,TOP,WIDTH,HEIGHT[,SCORE] with frames from 1 and sizes in pixels"
_MAX_VALUE = 1e15
"""The area of a box must fit into float32."""
_MIN_SAMPLED_FRAMES = 3
_CENTRE = re.compile("cent|^cx|^x_?c", re.IGNORECASE)
Box = tuple[float, float, float, float, float]
"""Left, top, right, bottom and score."""
_COLUMNS = (
    Column("frame", "frame_id frame_number frame_index frame_idx frame_no", int),
    Column("id", "track_id object_id track", required=False),
    Column("left", "bb_left bbox_left x_min x1 x", float),
    Column("top", "bb_top bbox_top y_min y1 y", float),
    Column("width", "bb_width bbox_width w", float, required=False),
    Column("height", "bb_height bbox_height h", float, required=False),
    Column("score", "confidence conf probability", float, required=False),
    Column("right", "x_max x2", float, required=False, needs_title=True),
    Column("bottom", "y_max y2", float, required=False, needs_title=True),
)


def read_detections(path: Path, video: Path, settings: Settings) -> Regions:
    """The best boxes in the frames of a video that the model sees, in the size in which it sees them.

    Raises:
        DataError: if a row is wrong, or no box is in these frames.
    """
    s = settings
    _load_table.cache_clear()  # the version of a file does not show two writes in one tick of the clock
    with Video(video, s.size, fit=s.fit) as opened:
        opened.sample_frames(s.frames)  # damaged frames change the numbers of the others
        frame_numbers, regions = (
            opened.select_indices(s.frames) + 1,
            read_window_detections(path, opened.as_window(), s),
        )
    if not regions.present.any():
        raise DataError(
            f"{path} has no box inside the frames {', '.join(map(str, frame_numbers))} of {video.name}; "
            f"write rows {_ROW_FORMAT}"
        )
    return regions


def read_window_detections(path: Path, window: VideoWindow, settings: Settings) -> Regions:
    """`read_detections` for a window whose frames have been read. It may have no box."""
    s, table, to_square = settings, _load_table(path, read_file_version(path)), window.video.scaler.scale_boxes
    numbers = window.select_indices(s.frames) + 1
    frames = [np.array(table.find_nearest(int(number)), np.float32).reshape(-1, 5) for number in numbers]
    return collect_regions(
        [to_square(rows[suppress_overlaps(rows[:, :4], rows[:, 4]), :4]) for rows in frames], s.objects, s.size, s.size
    )


class _BoxTable:
    """The boxes of a video by frame, from 1."""

    def __init__(self, boxes: dict[int, list[Box]]) -> None:
        self._boxes, self._numbers = boxes, sorted(boxes)
        self._stride = math.gcd(*(number - self._numbers[0] for number in self._numbers))

    def find_nearest(self, frame: int) -> list[Box]:
        """The boxes of a frame. If the detector saw only every n-th frame, those of the nearest such frame."""
        if len(self._numbers) < _MIN_SAMPLED_FRAMES:
            return self._boxes.get(frame, [])
        place = bisect.bisect(self._numbers, frame)
        nearest = min(self._numbers[max(0, place - 1) : place + 1], key=lambda number: abs(number - frame))
        return self._boxes[nearest] if abs(nearest - frame) < self._stride else []


@functools.lru_cache(maxsize=1)  # all windows of a video use one table
def _load_table(path: Path, _version: tuple[int, ...]) -> _BoxTable:
    return _BoxTable(_read_boxes(path))


def _read_boxes(path: Path) -> dict[int, list[Box]]:
    """The boxes by frame, from 1. A table that has the frame 0 counts from 0."""
    table = read_table(path, _COLUMNS, "a table of boxes", extra_cells="ignore")
    frames = [row["frame"] for row in table.rows]
    if not table.titles and len(frames) > 1 and frames == list(range(len(frames))):
        raise DataError(f"{path}: the first column may be frames from 0 or numbers of rows; add a row of titles")
    if _CENTRE.search(title := table.titles.get("left", "")):
        raise DataError(f"{path}: the column {title!r} is the centre of a box; write rows {_ROW_FORMAT}")
    offset, boxes = int(0 in frames), defaultdict(list)
    for row in table.rows:
        box = _convert_to_box(row)
        if box is None or row["frame"] < 0:
            got = ", ".join(f"{name} {value}" for name, value in row.values.items() if value not in (None, ""))
            raise DataError(f"{path}, line {row.line}: expected {_ROW_FORMAT}, got {got}")
        boxes[row["frame"] + offset].append(box)
    return boxes


def _convert_to_box(row: Row) -> Box | None:
    """None if the row has no valid size. Beside two corners, `width` and `height` are those of the image."""
    left, top, right, bottom = row["left"], row["top"], row["right"], row["bottom"]
    if right is None or bottom is None:
        if row["width"] is None or row["height"] is None:
            return None
        right, bottom = left + row["width"], top + row["height"]
    box = (left, top, right, bottom, 1.0 if row["score"] is None else row["score"])
    return box if left <= right and top <= bottom and max(map(abs, box)) < _MAX_VALUE else None
