"""Puts a frame of a video beside the picture of what a model sees in it."""

from __future__ import annotations

import io

import numpy as np
from PIL import Image

from workloads.data.videos import FrameFormat, VideoWindow
from workloads.samples import png

_FRAME_FORMAT = FrameFormat(384, colour=True, fit="pad")


def add_frame(picture: bytes, window: VideoWindow) -> bytes:
    """A PNG file with the window's middle frame on the left, and the PNG file `picture` on the right."""
    video = window.video.open_in_format(_FRAME_FORMAT)
    frames = video.scaler.remove_bars(window._replace(video=video).sample_frames(3))
    frame = Image.fromarray(frames[1])
    with Image.open(io.BytesIO(picture)) as view:
        size = max(1, round(frame.width * view.height / frame.height)), view.height
        parts = frame.resize(size, Image.Resampling.BILINEAR), view.convert("RGB")
    return png(np.hstack([np.asarray(part) for part in parts]))
