"""Turns video files into frames and motion. OpenCV computes the optical flow.

The flow is that between a sampled frame and the next frame of the file, in a grey image of `DECODED_SIDE` rows or more.
It is divided by a twelfth of these rows, and clipped to -1..1. This needs the extra `video`. TV-L1 also needs
scikit-image (extra `images`).
"""

from __future__ import annotations

import importlib
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal, TypeAlias

import numpy as np
from numpy.typing import NDArray

from ..events import Sensor, read_recording
from ..events.frames import Floats, emulate_events, recording_to_input
from ..fit import Fit
from ..host import ConfigError, DataError, install_command
from ..opencv import import_opencv
from ..videos import Bytes, FrameFormat, VideoWindow, is_video

Motion: TypeAlias = Literal["events", "dis", "farneback", "tvl1"]
"""ON and OFF events, or optical flow: dense inverse search (Kroeger et al. 2016), Farneback (2003), TV-L1 (2007)."""
DECODED_SIDE = 96
"""Rows and columns to which clips are decoded, in pixels. Larger examples are decoded at their own size."""
MAX_FLOW_PIXELS = 8.0


@dataclass(frozen=True, slots=True)
class FileDecoder:
    """Reads a clip or an event recording as input for both streams.

    It is a value, not a function, so that equal ones share decoded files.

    Attributes:
        frames: number of frames, T.
        size: rows and columns S of a frame.
        motion: input of the motion stream.
        threshold: change of log-intensity that makes an event, in nats, for clips.
        sensor: size of the sensor, for recordings that do not contain it.
        colour: whether frames have three channels.
        fit: how the frames of a clip become square.
    """

    frames: int
    size: int
    motion: Motion
    threshold: float
    sensor: Sensor | None
    colour: bool = False
    fit: Fit = "stretch"

    @property
    def cache_key(self) -> str:
        return repr(self)

    @property
    def frame_format(self) -> FrameFormat:
        """The format in which videos are opened."""
        return FrameFormat(max(self.size, DECODED_SIDE), self.colour, self.fit)

    def read_window(self, window: VideoWindow) -> NDArray[np.float16]:
        """(T, F + 2, S, S) of a video that is open in `frame_format`."""
        pairs = window.sample_frames(self.frames, following=1)
        return pairs_to_input(pairs, self.size, self.motion, self.threshold).astype(np.float16)

    def __call__(self, path: Path) -> NDArray[np.float16]:
        """(T, F + 2, S, S). Errors are as in `Video` and `read_recording`."""
        if is_video(path):
            with self.frame_format.open(path) as video:
                return self.read_window(video.as_window())
        if self.motion != "events":
            raise DataError(f"{path}: workload.motion={self.motion} needs videos, but this is an event recording")
        events, sensor = read_recording(path, self.sensor)
        example = recording_to_input(events, self.frames, sensor.rows, sensor.columns, self.size).astype(np.float16)
        return example[:, [0, 0, 0, 1, 2]] if self.colour else example  # a batch may have videos too


def compute_flow(before: Bytes, after: Bytes, method: Motion, *, fine: bool = False) -> Floats:
    """Optical flow (2, H, W) in pixels: columns, then rows. With `fine`, DIS goes down to half the size, not a quarter.

    Raises:
        ConfigError: if the method's package is not installed.
    """
    if method == "tvl1":
        field = _import_scikit_image("skimage.registration").optical_flow_tvl1(before / 255.0, after / 255.0)
        return np.asarray(field[::-1], dtype=np.float32)
    cv2 = import_opencv()
    before = np.ascontiguousarray(before)
    after = np.ascontiguousarray(after)
    if method == "dis":
        search = cv2.DISOpticalFlow_create(cv2.DISOPTICAL_FLOW_PRESET_FAST)
        if fine:
            search.setFinestScale(1)
        field = search.calc(before, after, None)
    else:
        field = cv2.calcOpticalFlowFarneback(before, after, None, 0.5, 3, 15, 3, 5, 1.2, 0)
    return np.ascontiguousarray(field.transpose(2, 0, 1), dtype=np.float32)


def pairs_to_input(pairs: Bytes, size: int, motion: Motion, threshold: float) -> Floats:
    """The input (T, F + 2, S, S) of both streams: the grey or RGB frame, then ON and OFF events, or the flow."""
    cv2 = import_opencv()

    def shrink(image: NDArray[Any]) -> Floats:
        resized: Floats = cv2.resize(image, (size, size), interpolation=cv2.INTER_AREA)
        return resized

    colour = pairs.ndim == 5
    grey = np.stack([[cv2.cvtColor(rgb, cv2.COLOR_RGB2GRAY) for rgb in pair] for pair in pairs]) if colour else pairs
    resized_pairs = np.stack([[shrink(frame) for frame in pair] for pair in grey]).astype(np.float32) / 255
    if motion == "events":
        motion_channels = emulate_events(np.ascontiguousarray(resized_pairs.swapaxes(0, 1)), threshold)[1]
    else:
        fields = (compute_flow(before, after, motion) for before, after in grey)
        reach = MAX_FLOW_PIXELS * grey.shape[-1] / DECODED_SIDE
        motion_channels = np.stack([[np.clip(shrink(part) / reach, -1, 1) for part in field] for field in fields])
    frames = np.stack([shrink(rgb).transpose(2, 0, 1) for rgb in pairs[:, 0]]) / 255 if colour else resized_pairs[:, :1]
    return np.concatenate((frames, motion_channels), axis=1, dtype=np.float32)


def _import_scikit_image(name: str) -> Any:
    try:
        return importlib.import_module(name)
    except ImportError:
        raise ConfigError(f"optical flow needs scikit-image: run {install_command('images')}") from None
