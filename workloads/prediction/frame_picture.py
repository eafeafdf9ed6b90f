"""Puts a frame of a video beside the picture of what a model sees in it."""

from __future__ import annotations

import io

import numpy as np
from PIL import Image

from workloads.readers.videos import FrameFormat, VideoWindow
from workloads.samples import png

PICTURE_FORMAT = FrameFormat(384, colour=True, fit="pad")
_SAMPLED_FRAMES = 3


def announce_frame(window: VideoWindow) -> None:
    """`Video.announce` for `add_frame`."""
    large = window.open_in_format(PICTURE_FORMAT)
    large.video.announce(lambda: large.select_indices(_SAMPLED_FRAMES))


def add_frame(picture: bytes, window: VideoWindow) -> bytes:
    """A PNG file with the window's middle frame on the left, and the PNG file `picture` on the right."""
    large = window.open_in_format(PICTURE_FORMAT)
    frames = large.video.scaler.remove_bars(large.sample_frames(_SAMPLED_FRAMES))
    frame = Image.fromarray(frames[1])
    with Image.open(io.BytesIO(picture)) as view:
        size = max(1, round(frame.width * view.height / frame.height)), view.height
        parts = frame.resize(size, Image.Resampling.BILINEAR), view.convert("RGB")
    return png(np.hstack([np.asarray(part) for part in parts]))
