"""Reads a video as the maps of change of its windows. Each window has its own square and steps."""

from __future__ import annotations

import math
from dataclasses import dataclass

import numpy as np

from workloads.data.videos import Bytes, VideoWindow
from workloads.tclsta.fine_tuned.clips import ChangeReader
from workloads.tclsta.loose.windows import PARTS, WINDOWS


@dataclass(frozen=True, slots=True)
class WindowReader(ChangeReader):
    """Reads the first `windows` of a clip (windows, steps, side, side)."""

    windows: int = len(WINDOWS)

    def read_window(self, window: VideoWindow) -> Bytes:
        """Read a part of a video as one clip. Its changes are measured once, for all its windows."""
        _, changes = self._measure_changes(window)
        if len(changes) > 1:  # the first frame has no change
            changes = changes[1:]
        maps = []
        for start, end in WINDOWS[: self.windows]:
            frames = slice(start * len(changes) // PARTS, math.ceil(end * len(changes) / PARTS))
            maps.append(self._condense(changes[frames]))
        return np.stack(maps)
