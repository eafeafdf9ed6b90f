"""Sorts the files that a camera keeps into scenes, such as day and night, and into occasions, such as one visit."""

from __future__ import annotations

import math
import secrets
from collections import Counter
from typing import Final, NamedTuple

import numpy as np

from workloads.data.camera.thumbnails import Thumbnail, measure_changed_share
from workloads.data.private.held_out import HELD_OUT, is_held_out

_DARK_LEVELS: Final = 16
_MAX_PAUSE_S: Final = 30.0
_MAX_CHANGED_SHARE: Final = 0.25
_MAX_FILES: Final = 10
"""A busy scene never pauses. As one group, it could be neither held out in part nor tested against itself."""
_HELD_OUT_EVERY: Final = round(1 / HELD_OUT)
_FIRST_TRAINED: Final = 2


class Scene(NamedTuple):
    """The mean of red, green and blue in octaves, and whether the model has found the file unknown."""

    light: tuple[int, ...]
    is_unknown: bool


def find_scene(thumbnail: Thumbnail, *, is_unknown: bool = False) -> Scene:
    """The scene of a file."""
    octaves = np.log2(thumbnail.mean((0, 1, 2)) + _DARK_LEVELS)
    return Scene(tuple(map(int, octaves)), is_unknown)


class OccasionTracker:
    """An occasion lasts while files follow each other soon, and most of the picture stays the same."""

    def __init__(self) -> None:
        self._name = ""
        self._files = 0
        self._last_frame: Thumbnail | None = None
        self._last_s = -math.inf
        self._occasions = Counter[Scene]()
        self._until_held_out = _HELD_OUT_EVERY // 2

    def assign(self, thumbnail: Thumbnail, scene: Scene, time_s: float) -> str:
        """Take the next file, and return the name of its occasion. `workloads.data.private.groups` knows the form."""
        if not self._continues(thumbnail, time_s):
            self._name = self._draw_name(scene)
            self._files = 0
        self._files += 1
        self._last_frame = thumbnail[-1:]
        self._last_s = time_s
        return self._name

    def _continues(self, thumbnail: Thumbnail, time_s: float) -> bool:
        if self._last_frame is None or self._files >= _MAX_FILES or time_s - self._last_s > _MAX_PAUSE_S:
            return False
        return measure_changed_share(thumbnail[:1], self._last_frame) <= _MAX_CHANGED_SHARE

    def _draw_name(self, scene: Scene) -> str:
        """The name decides whether a group is held out. By chance, that could take all first labels of a new scene."""
        self._occasions[scene] += 1
        self._until_held_out -= 1
        is_due = self._until_held_out <= 0 and self._occasions[scene] > _FIRST_TRAINED
        if is_due:
            self._until_held_out = _HELD_OUT_EVERY
        while True:
            name = f"occasion-{secrets.token_hex(4)}"
            if is_held_out(name) == is_due:
                return name
