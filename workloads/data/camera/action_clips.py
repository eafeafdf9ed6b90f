"""Makes a clip of each action that a camera sees."""

from __future__ import annotations

import collections
from typing import Final

import numpy as np
from PIL import Image

from workloads.data.camera.connection import LiveFrame
from workloads.data.camera.snapshots import (
    CLIP_ENDING,
    CLIP_SIDE,
    MAX_CLIP_BYTES,
    MAX_GAP_S,
    CameraFile,
    ClipFrame,
    JpegEncoder,
    encode_jpeg,
    write_clip,
)
from workloads.notices import warn_once
from workloads.readers.clip_paths import TimeRange
from workloads.readers.fit import find_content_size
from workloads.readers.motion.actions import ActionFinder
from workloads.readers.motion.change import FRAME_FORMAT, MIN_STEP_S
from workloads.readers.opencv import import_opencv

_MAX_WAITING: Final = 8


class ActionBuffer:
    """Holds the frames of the current action, and the clips of finished ones. One thread adds, another one takes.

    Args:
        clip_s: see `ActionFinder`.

    Raises:
        ConfigError: if OpenCV is not installed.
    """

    def __init__(self, clip_s: float | None) -> None:
        import_opencv()
        self.clip_s = clip_s
        self._encoder = JpegEncoder(CLIP_SIDE)
        self._finder = ActionFinder(clip_s)
        self._frames: list[ClipFrame] = []
        self._waiting = collections.deque[CameraFile](maxlen=_MAX_WAITING)

    def add(self, live: LiveFrame) -> None:
        """Add the newest frame."""
        time_s = live.frame.time
        if time_s is None:  # the first frame of an RTSP stream
            return
        size = self._encoder.find_size(live)
        if self._frames:
            last = self._frames[-1]
            if (size, live.crop) != (last.size, last.crop) or abs(time_s - last.time_s) > MAX_GAP_S:
                self.clear()
        if self._frames and time_s - self._frames[-1].time_s < MIN_STEP_S:
            return
        image = self._encoder.scale(live)
        self._frames.append(ClipFrame(encode_jpeg(image), size, live.crop, time_s, live.arrived_s))
        if not self._finder.takes(time_s):  # the clip of a slow action has more frames than the finder needs
            return
        grey = image.convert("L").resize(find_content_size(*size, FRAME_FORMAT.size, "pad"), Image.Resampling.BILINEAR)
        self._make_clips(self._finder.add(np.asarray(grey), time_s))
        needed_from_s = min(time_s, self._finder.needed_from_s)
        self._frames = [frame for frame in self._frames if frame.time_s >= needed_from_s]
        if sum(len(frame.jpeg) for frame in self._frames) > MAX_CLIP_BYTES:
            del self._frames[-2::-2]

    def clear(self) -> None:
        """End the current action, so that no clip spans a break."""
        self._make_clips(self._finder.finish())
        self._finder = ActionFinder(self.clip_s)
        self._frames = []

    def take(self, after_s: float) -> CameraFile | None:
        """The oldest action that has not been taken, as Motion JPEG. Each comes once, whatever `after_s` is."""
        return self._waiting.popleft() if self._waiting else None

    def _make_clips(self, actions: list[TimeRange]) -> None:
        for start_s, end_s in actions:
            frames = [frame for frame in self._frames if start_s <= frame.time_s < end_s]
            if len(frames) < 2:
                continue
            if len(self._waiting) == _MAX_WAITING:
                warn_once("the model is slower than the camera, so some actions get no answer")
            length_s = frames[-1].time_s - frames[0].time_s
            self._waiting.append(CameraFile(write_clip(frames), CLIP_ENDING, frames[-1].arrived_s, length_s))
