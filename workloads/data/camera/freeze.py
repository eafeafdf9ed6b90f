"""Tells a frozen camera from a still scene, in which the sensor's noise makes each image differ from the last."""

from __future__ import annotations

import math
from typing import Final

import numpy as np

from workloads.data.camera.connection import LiveFrame

FROZEN_S: Final = 60.0
_CHECK_EVERY_S: Final = 5.0
_MIN_TEXTURED_SHARE: Final = 0.25
"""So many pixels must differ from their neighbour. A black, glaring or drawn image shows no noise."""


class FreezeDetector:
    """Compares key frames only: between them, an encoder repeats a still scene exactly."""

    def __init__(self) -> None:
        self._pixels = np.empty((0, 0), np.uint8)
        self._changed_s = -math.inf
        self._checked_s = -math.inf
        self._is_frozen = False

    def is_frozen(self, live: LiveFrame) -> bool:
        """Take the next frame. Returns whether the image has been exactly the same for `FROZEN_S`."""
        is_due = self._is_frozen or live.arrived_s - self._checked_s >= _CHECK_EVERY_S
        if not is_due or not (live.frame.key_frame or self._is_frozen):
            return False
        pixels = live.frame.to_ndarray(format="gray")
        if not np.array_equal(pixels, self._pixels) or np.mean(np.diff(pixels) != 0) < _MIN_TEXTURED_SHARE:
            self._pixels = pixels.copy()
            self._changed_s = live.arrived_s
        self._checked_s = live.arrived_s
        self._is_frozen = live.arrived_s - self._changed_s >= FROZEN_S
        return self._is_frozen
