"""Reads a folder of numbered images as a video."""

from __future__ import annotations

import math
import os
import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from . import images
from .clip_paths import ClipPath, TimeRange, find_source
from .video_range import create_empty_range_error, warn_of_early_end
from .video_stream import ROUNDING_S, FrameIndex, import_av

_NUMBERED = re.compile(r"(.*?)([0-9]+)([^0-9]*\.\w+)", re.DOTALL)


def select_frames(names: Iterable[str]) -> list[str]:
    """The longest sequence of names that differ only in their last number, in its order. `cover.jpg` is no frame."""
    sequences: dict[tuple[str, str], list[tuple[int, str]]] = {}
    for name in sorted(names):
        if found := _NUMBERED.fullmatch(name):
            sequences.setdefault((found[1], found[3].lower()), []).append((int(found[2]), name))
    longest = max(sequences.values(), key=len, default=[])
    return [name for _, name in sorted(longest)]


def list_frames(folder: Path) -> list[str]:
    """The names of the frames in a folder, in their order. Raises `OSError` if it cannot be opened."""
    names = os.listdir(folder)  # noqa: PTH208  # `Path` would take longer than the call
    return select_frames(name for name in names if name.lower().endswith(images.ENDINGS) and not name.startswith("."))


def list_frame_numbers(folder: Path) -> list[int]:
    """The numbers in the names of `list_frames`."""
    return [int(found[2]) for found in map(_NUMBERED.fullmatch, list_frames(folder)) if found]


def list_source_files(path: Path) -> list[Path]:
    """The files on the disk that an example is read from: one, or its frames. Errors are those of `list_frames`."""
    clip = ClipPath.parse(path)
    source = find_source(path)
    if not clip.frame_rate:
        return [source]
    return [source / name for name in list_frames(source)[_find_slice(clip.time_range, clip.frame_rate)]]


def _find_slice(time_range: TimeRange | None, frame_rate: float) -> slice:
    if time_range is None:
        return slice(0, None)
    return slice(*(max(0, math.ceil((time_s - ROUNDING_S) * frame_rate)) for time_s in time_range))


class FrameFolderStream:
    """A folder of frames with the methods of `VideoStream`. A frame's time stamp is its position in the clip."""

    pixel_aspect = 1.0

    def __init__(self, path: Path) -> None:
        clip = ClipPath.parse(path)
        self.frame_rate = clip.frame_rate
        self._files = list_source_files(path)
        if clip.time_range:
            if not self._files:
                raise create_empty_range_error(path)
            start_s, end_s = clip.time_range
            warn_of_early_end(path, end_s, start_s + len(self._files) / self.frame_rate)

    def close(self) -> None:
        """No file stays open."""

    def to_seconds(self, stamps: NDArray[np.int64]) -> NDArray[np.float64]:
        """Convert time stamps."""
        return stamps / self.frame_rate

    def decode_first(self) -> Any:
        """The first frame; None if there is none."""
        return next(self.decode_all(), None)

    def measure_delay_s(self, first: Any) -> float:
        """The clock starts with the first frame."""
        return 0.0

    def decode_all(self) -> Iterator[Any]:
        """All frames."""
        return map(_read_frame, self._files)

    def read_index(self, first_stamp: int | None) -> FrameIndex:
        """Each frame is a key frame."""
        stamps = np.arange(len(self._files))
        return FrameIndex(stamps, stamps, stamps)

    def decode_from(self, index: FrameIndex, key: int) -> Iterator[Any]:
        """The frames from the one with this number on."""
        return map(_read_frame, self._files[key:])


def _read_frame(path: Path) -> Any:
    return import_av().VideoFrame.from_ndarray(images.read_image(path), "rgb24")
