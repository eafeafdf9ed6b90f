"""Small copies of a camera's files, which tell whether two files show the same."""

from __future__ import annotations

from pathlib import Path
from typing import Final, TypeAlias

import numpy as np
from numpy.typing import NDArray

from workloads.data.camera.snapshots import CLIP_ENDING
from workloads.readers.squares import SquareReader
from workloads.readers.videos import read_frames

Thumbnail: TypeAlias = NDArray[np.uint8]
"""RGB, (frames, H, W, 3)."""
REMEMBERED: Final = 500
"""Number of the newest files with which a new one is compared, also after they were moved or deleted."""
_SIDE: Final = 32
_CLIP_FRAMES: Final = 4
_NOISE_SHARE, _MIN_NOISE_LEVELS, _MAX_NOISE_LEVELS = 0.2, 6, 24
"""Noise is a share of the mean brightness, within limits, because all differences shrink in dim light."""
_MAX_CHANGED_SHARE: Final = 0.004
"""Two files are near duplicates if at most this share of their thumbnails' values differ by more than the noise."""


def read_thumbnail(path: Path) -> Thumbnail:
    """Read an image or a clip. Raises `DataError` if it is damaged."""
    if path.suffix == CLIP_ENDING:
        return read_frames(path, _CLIP_FRAMES, _SIDE, colour=True)
    return SquareReader(_SIDE, "stretch")(path)[None]


def measure_changed_share(new: Thumbnail, old: Thumbnail) -> float:
    """The share of the values that differ by more than the noise."""
    noise = min(max(_NOISE_SHARE * new.mean(), _MIN_NOISE_LEVELS), _MAX_NOISE_LEVELS)
    return int(np.count_nonzero(np.abs(new.astype(np.int16) - old) > noise)) / new.size


class RecentThumbnails:
    """The newest thumbnails of one size. They share one array, because single ones would fragment the heap."""

    def __init__(self) -> None:
        self._rows: NDArray[np.uint8] = np.empty(0, np.uint8)
        self._count = 0

    def add(self, thumbnail: Thumbnail) -> None:
        """Remember one, and forget the oldest."""
        if not self._count:
            self._rows = np.empty((REMEMBERED, *thumbnail.shape), np.uint8)
        self._rows[self._count % REMEMBERED] = thumbnail
        self._count += 1

    def has_near_duplicate(self, thumbnail: Thumbnail) -> bool:
        """Whether one of them shows the same."""
        return any(measure_changed_share(thumbnail, row) <= _MAX_CHANGED_SHARE for row in self._rows[: self._count])
