"""Reads a video for the frozen streams and for the motion stream at once."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

import numpy as np

from neurofed.errors import DataError
from workloads.data.motion.change import FRAME_FORMAT
from workloads.data.videos import Bytes, VideoWindow
from workloads.own_data import KINDS, Array
from workloads.tclsta.fine_tuned.clips import ChangeReader
from workloads.tclsta.pretrained.clips import ViewReader
from workloads.tclsta.settings import Settings


@dataclass(frozen=True, slots=True)
class JointReader:
    """Reads the vector of `frames`, followed by the views of `changes`. Its name is in the keys of cached clips."""

    frames: ViewReader
    changes: ChangeReader

    @property
    def cache_key(self) -> str:
        return repr(self)

    def __call__(self, path: Path) -> Array:
        if path.suffix.lower() in KINDS["recordings"]:
            raise DataError(f"{path}: workload.backbone needs videos, but this is an event recording")
        with FRAME_FORMAT.open(path) as video:
            return np.append(*self.read_window(video.as_window()))

    def read_window(self, window: VideoWindow) -> tuple[Bytes, Bytes]:
        """The results of both readers, from one pass over a part of a video that is open in `FRAME_FORMAT`."""
        in_colour = window.open_in_format(self.frames.frame_format)
        self.frames.announce_window(in_colour)
        views = self.changes.read_window(window)
        return self.frames.read_window(in_colour), views


def create_reader(settings: Settings) -> JointReader:
    """The reader of a task."""
    return JointReader(ViewReader.from_settings(settings.frozen_streams), ChangeReader.from_settings(settings))
