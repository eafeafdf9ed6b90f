"""Takes the frames of a clip that an upscaler learns from: sharp ones that differ from each other."""

from __future__ import annotations

from itertools import cycle, islice
from pathlib import Path

import numpy as np
from scipy.ndimage import laplace  # type: ignore[import-untyped]

from workloads.data.private.photos import PhotoReader, reduce_strips
from workloads.data.private.walk import get_ending
from workloads.own_data import KINDS
from workloads.readers.whole_frames import iter_spread_frames
from workloads.super_resolution.photos.images import Image

_PARTS = 4
"""A clip is cut into so many equal parts, and each gives one frame."""
_CANDIDATES = 3
"""The sharpest of so many frames stands for a part."""
_MIN_DIFFERENCE = 1.0
"""In grey levels, as the mean over a frame. Two frames that differ less show the same."""


class PictureReader(PhotoReader):
    """Reads a photo (H, W, 3), or the frames of a clip (4, H, W, 3). A still clip repeats its frames."""

    def _decode(self, path: Path) -> Image:
        if count_pictures(path.name) == 1:
            return super()._decode(path)
        frames = (reduce_strips([one], min(one.shape[:2])) for one in iter_spread_frames(path, _PARTS * _CANDIDATES))
        taken: list[Image] = []
        while candidates := list(islice(frames, _CANDIDATES)):
            if new := [frame for frame in candidates if all(_differ(frame, other) for other in taken)]:
                taken.append(max(new, key=_measure_sharpness))
        return np.stack(list(islice(cycle(taken), _PARTS)))


def count_pictures(path: str) -> int:
    """How many photos a file counts as."""
    return _PARTS if get_ending(path) in KINDS["clips"] else 1


def choose_scored_picture(content: Image) -> Image:
    """The photo itself, or the sharpest of a clip's frames. `content` is from a `PictureReader`."""
    return max(content, key=_measure_sharpness) if content.ndim == 4 else content


def _measure_sharpness(frame: Image) -> float:
    """The variance of the Laplacian, in the green channel. Motion blur and a codec's smoothing lower it."""
    return float(laplace(frame[..., 1].astype(np.float32)).var())


def _differ(first: Image, second: Image) -> bool:
    return bool(np.abs(first.astype(np.int16) - second).mean() >= _MIN_DIFFERENCE)
