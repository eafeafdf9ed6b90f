"""Reads a video for the frozen streams and for the motion stream at once."""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from pathlib import Path

import numpy as np

from .. import events
from ..host import DataError
from ..motion.change import FRAME_FORMAT
from ..videos import Bytes, FrameFormat, VideoWindow
from .changes import ChangeReader
from .views import ViewReader


@dataclass(frozen=True, slots=True)
class FrameReader:
    """Reads X-CLIP's input as one vector of bytes: so many whole frames, stretched to squares. See `ViewReader`."""

    frames: int = 8
    side: int = field(default=224, repr=False)

    @property
    def frame_format(self) -> FrameFormat:
        return FrameFormat(self.side, colour=True)

    @property
    def shape(self) -> tuple[int, ...]:
        return self.frames, self.side, self.side, 3

    @property
    def length(self) -> int:
        return math.prod(self.shape)

    def announce_window(self, window: VideoWindow) -> None:
        video, start_s, end_s = window
        video.announce(lambda: video.select_middles(self.frames, start_s, end_s))

    def read_window(self, window: VideoWindow) -> Bytes:
        video, start_s, end_s = window
        return video.sample_middles(self.frames, start_s, end_s).ravel()


@dataclass(frozen=True, slots=True)
class JointReader:
    """Reads the vector of `frames`, followed by the views of `changes`. Its name is in the keys of cached clips."""

    frames: ViewReader | FrameReader
    changes: ChangeReader

    @property
    def cache_key(self) -> str:
        return repr(self)

    def __call__(self, path: Path) -> Bytes:
        if path.suffix.lower() in events.ENDINGS:
            raise DataError(f"{path}: workload.backbone needs videos, but this is an event recording")
        with FRAME_FORMAT.open(path) as video:
            return np.append(*self.read_window(video.as_window()))

    def decode_frames(self, path: Path) -> None:
        """See `ChangeReader.decode_frames`. The frames of the changes lie all over the video."""
        self.changes.decode_frames(path)

    def read_window(self, window: VideoWindow) -> tuple[Bytes, Bytes]:
        """The results of both readers, from one pass over a part of a video that is open in `FRAME_FORMAT`."""
        in_colour = window.open_in_format(self.frames.frame_format)
        self.frames.announce_window(in_colour)
        views = self.changes.read_window(window)
        return self.frames.read_window(in_colour), views
