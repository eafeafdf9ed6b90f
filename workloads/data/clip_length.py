"""Measures how long the videos of a data set are."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Iterable
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from neurofed.errors import ConfigError, DataError
from workloads.data.private.disk_cache import DiskCache
from workloads.readers.videos import Video, is_video

_MAX_VIDEOS = 16


def measure_median_length_s(files: Iterable[Path]) -> float | None:
    """The median length of a few of the videos among some files. None if none of them can be read."""
    videos = [file for file in files if is_video(file)]
    if not videos:
        return None
    lengths_s, cache = [], DiskCache.from_environment()
    for video in videos[:: math.ceil(len(videos) / _MAX_VIDEOS)]:
        with contextlib.suppress(ConfigError, DataError, OSError):  # the evaluation names such files
            lengths_s.append(read_length_s(cache, video))
    return float(np.median(lengths_s)) if lengths_s else None


def read_length_s(cache: DiskCache, path: Path) -> float:
    """The length of a video, from the cache if it is there. Errors are those of `Video`."""
    return float(cache.read(path, "length_s", _measure_length_s).item())


def _measure_length_s(path: Path) -> NDArray[np.float64]:
    with Video(path, 1) as video:
        return np.array([video.length_s])
