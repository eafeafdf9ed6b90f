"""Measures the times that a player shows for a video file. Each file is opened once, because results are cached."""

from __future__ import annotations

import functools
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from neurofed.errors import ConfigError, DataError
from workloads.data.private.disk_cache import DiskCache
from workloads.data.private.file_digest import read_file_version
from workloads.readers.video_stream import VideoStream, convert_video_errors
from workloads.readers.videos import Video

Times = NDArray[np.float64]


class VideoClock(NamedTuple):
    """What the header and the first frame of a file say.

    Attributes:
        delay_s: the time of the first frame.
        length_s: the time at which the video ends; 0 if the header does not say. It can be wrong.
        frame_rate: frames per second.
    """

    delay_s: float
    length_s: float
    frame_rate: float


def read_clock(path: Path) -> VideoClock | None:
    """None if the file cannot be read. Whoever decodes it names the reason."""
    values = _read_clock(path, read_file_version(path))
    return None if values is None else VideoClock(*values.tolist())


def read_frame_times_s(path: Path) -> Times | None:
    """(N + 1,): the time of each frame, and the end of the last. It reads the whole file; None if that fails."""
    return _read_frame_times_s(path, read_file_version(path))


@functools.lru_cache(maxsize=1 << 16)
def _read_clock(path: Path, _version: tuple[int, ...]) -> Times | None:
    return _read_cached(path, "clock", _measure_clock, from_header=True)


@functools.lru_cache(maxsize=32)
def _read_frame_times_s(path: Path, _version: tuple[int, ...]) -> Times | None:
    return _read_cached(path, "frame times", _measure_frame_times_s)


def _read_cached(path: Path, key: str, measure: Callable[[Path], Times], *, from_header: bool = False) -> Times | None:
    try:
        return DiskCache.from_environment().read(path, key, measure, from_header=from_header)
    except (ConfigError, DataError, OSError):
        return None


def _measure_clock(path: Path) -> Times:
    with convert_video_errors(path):
        stream = VideoStream(path)
        try:
            return np.array([stream.measure_delay_s(stream.decode_first()), stream.read_length_s(), stream.frame_rate])
        finally:
            stream.close()


def _measure_frame_times_s(path: Path) -> Times:
    with Video(path, 1) as video:
        return np.append(video.times_s - video.times_s[0], video.length_s) + video.delay_s
