"""Tells colour videos from grey ones, such as those of depth and infrared cameras."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import numpy as np

from neurofed.errors import ConfigError, DataError
from workloads.readers.videos import read_frames

_MAX_VIDEOS: Final = 3
_SIDE: Final = 16
_MAX_GREY_SPREAD: Final = 4
"""Compression leaves the channels of a grey pixel about so many levels apart."""


def has_colour(videos: Sequence[Path]) -> bool:
    """Whether the first frame of one of a few videos has colour."""
    for video in videos[:: math.ceil(len(videos) / _MAX_VIDEOS) or 1]:
        with contextlib.suppress(ConfigError, DataError, OSError):  # a run names such files
            if np.ptp(read_frames(video, 1, _SIDE, colour=True), axis=-1).mean() > _MAX_GREY_SPREAD:
                return True
    return False
