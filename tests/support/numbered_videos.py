"""Recordings whose frames show their own number."""

from fractions import Fraction

import numpy as np

from support.common import need
from workloads.readers.videos import Video

BITS = 10
SIDE = 8 * BITS


def draw_number(number):
    return np.tile(np.repeat([20 + 200 * (number >> bit & 1) for bit in range(BITS)], 8), (16, 1)).astype(np.uint8)


def read_number(grey):
    return int((grey[8, 4::8] > 120) @ 2 ** np.arange(BITS))


def write_numbered(path, ticks, rate=10, codec="mpeg4", has_sound=False):
    """Frame N is shown at `ticks[N] / rate`. The sound begins at 0."""
    av = need("av", "video")
    path.parent.mkdir(parents=True, exist_ok=True)
    with av.open(str(path), "w") as file:
        stream = file.add_stream(codec, rate=rate, width=SIDE, height=16, options={"g": "12", "threads": "1"})
        if has_sound:
            sound = file.add_stream("aac", rate=8000, layout="mono")
            silence = av.AudioFrame.from_ndarray(np.zeros((1, 8000), np.float32), "fltp", "mono")
            silence.sample_rate, silence.pts = 8000, 0
            file.mux([*sound.encode(silence), *sound.encode()])
        for number, tick in enumerate(ticks):
            frame = av.VideoFrame.from_ndarray(draw_number(number), "gray")
            frame.pts, frame.time_base = int(tick), 1 / Fraction(rate)
            file.mux(stream.encode(frame))
        file.mux(stream.encode())
    return path


def read_numbers(path):
    """The numbers of the frames of an example."""
    need("av", "video")
    with Video(path, SIDE) as video:
        return [read_number(frame) for frame in video.read_all()]
