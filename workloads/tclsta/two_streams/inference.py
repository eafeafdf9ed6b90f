"""Reads single clips and recordings for a trained model, in the same way as the data that it was trained on."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

import numpy as np
import torch
from numpy.typing import NDArray

from workloads.data.event_sets import FORMATS
from workloads.own_data import KINDS, format_class_names
from workloads.prediction import FileInput, TensorInput, WindowInput
from workloads.readers.events.frames import clips_to_inputs
from workloads.readers.exported.inputs import VideoInput
from workloads.readers.videos import FrameFormat, VideoWindow
from workloads.settings import require
from workloads.tclsta.data import videos
from workloads.tclsta.data.datasets import create_decoder, needs_colour
from workloads.tclsta.settings import Settings
from workloads.tclsta.two_streams.model import MOTION_CHANNELS

_LEAST_SIDE = 27
"""Smaller frames of DVS128 Gesture have one event per spike in training, but several in other recordings."""


def describe_file_input(settings: Settings, classes: tuple[str, ...], tensor: TensorInput) -> FileInput:
    """Describe how files become the input of a model with these settings. `tensor` is from `describe_clips`.

    Raises:
        ConfigError: if recordings of this data set are only read as a whole data set.
    """
    s = settings
    if s.data != "own" and s.data not in FORMATS and s.data not in videos.FORMATS:
        windows = WindowInput(FrameFormat(s.size, fit=s.fit), lambda window: _read_like_generated(window, s))
        return FileInput(classes, KINDS["clips"], windows.read_file, tensor=tensor, windows=windows)
    endings = KINDS["clips"] | KINDS["recordings"] if s.data == "own" else KINDS["clips"]
    own = replace(s, data="own", folder="", cache="", classes=format_class_names(classes))
    if s.data in FORMATS:
        require(
            s.data != "dvs-gesture" or s.size >= _LEAST_SIDE,
            f"setting 'size': a model of single recordings needs frames of at least {_LEAST_SIDE} pixels, got {s.size}",
        )
        side = FORMATS[s.data].sensor
        own = replace(own, sensor=f"{side}x{side}", motion="events")
        endings = KINDS["recordings"]
    decode = create_decoder(own)
    windows = WindowInput(decode.frame_format, lambda window: _to_batch(decode.read_window(window)))
    tensor = replace(tensor, reader=VideoInput(decode))
    return FileInput(classes, endings, lambda path: _to_batch(decode(path)), own, tensor=tensor, windows=windows)


def describe_clips(settings: Settings, encode: Callable[[torch.Tensor], torch.Tensor], *, flow: bool) -> TensorInput:
    """The input of an exported model. The graph does not compute the motion, which needs more frames than it gets."""
    s = settings
    from_files = not settings.data.startswith("actions")
    colour = from_files and needs_colour(s)
    motion = (
        f"the optical flow ({s.motion}) across and down, in twelfths of the frame's side, from -1 to 1"
        if flow
        else f"ON and OFF events as 0 or 1; in a video, the log-intensity rose or fell by {s.event_threshold:g}"
    )
    frame = f"{'an RGB' if colour else 'a grey'} frame from 0 to 1, or a recording's scaled number of events"
    description = f"(N, frames, channels, rows, columns); the channels are {frame}, and then {motion}"
    shape = (s.frames, (3 if colour else 1) + MOTION_CHANNELS, s.size, s.size)
    return TensorInput("clips", shape, description, encode=encode, encoded=motion if s.streams == "motion" else "")


def _to_batch(example: NDArray[np.float16]) -> torch.Tensor:
    return torch.from_numpy(example.astype(np.float32)[:, None])


def _read_like_generated(window: VideoWindow, settings: Settings) -> torch.Tensor:
    """A video as if it were a generated clip: its events are changes between the frames that the model sees."""
    frames = window.sample_frames(settings.frames).astype(np.float32)
    return torch.from_numpy(clips_to_inputs(frames[None] / np.float32(255), settings.event_threshold))
