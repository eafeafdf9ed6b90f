"""Writes grey videos. It needs the extra `video`."""

from __future__ import annotations

from collections.abc import Iterable
from fractions import Fraction
from pathlib import Path
from typing import Any

import av
import numpy as np

from workloads.readers.events.frames import Floats

RATE = 15


def write_grey(path: Path, frames: Iterable[Floats], rate: int | Fraction = RATE) -> None:
    """Write frames as H.264, whose losses belong to each disturbance."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with av.open(str(path), "w") as container:
        options = {"preset": "ultrafast", "crf": "18", "threads": "1"}
        stream: Any = container.add_stream("libx264", Fraction(rate), options=options)
        for number, frame in enumerate(frames):
            if not number:
                stream.height, stream.width = frame.shape
            container.mux(stream.encode(av.VideoFrame.from_ndarray(frame.clip(0, 255).astype(np.uint8), "gray")))
        container.mux(stream.encode())
