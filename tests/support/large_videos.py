"""Writes videos as a phone records them: large, with grain, and with a key frame every second. It needs PyAV."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice
from pathlib import Path
from typing import Any, NamedTuple

import av
import numpy as np

RATE = 30
_OPTIONS = {
    "libx264": {"x264-params": "cabac=1:deblock=1:8x8dct=1:subme=2:threads=1"},
    "libx265": {"x265-params": "pools=none:frame-threads=1:log-level=0:bframes=3"},
}


class Camera(NamedTuple):
    """How a video is encoded."""

    codec: str
    width: int
    height: int
    megabits_per_s: int

    def record(self, path: Path, frames: Iterable[av.VideoFrame]) -> Path:
        """Write small frames, enlarged."""
        rng = np.random.default_rng(0)
        grain = rng.integers(0, 7, (self.height + 64, self.width), np.uint8)
        options = {"preset": "ultrafast", "g": str(RATE), **_OPTIONS[self.codec]}
        with av.open(str(path), "w") as container:
            stream: Any = container.add_stream(self.codec, RATE, options)
            stream.width, stream.height, stream.bit_rate = self.width, self.height, self.megabits_per_s * 10**6
            for frame in frames:
                planes: Any = frame.to_ndarray(width=self.width, height=self.height, format="yuv420p")
                planes[: self.height] = (
                    np.minimum(planes[: self.height], 248) + grain[rng.integers(64) :][: self.height]
                )
                container.mux(stream.encode(av.VideoFrame.from_ndarray(planes, "yuv420p")))
            container.mux(stream.encode())
        return path

    def enlarge(self, source: Path, target: Path) -> Path:
        """Write the first second of a video three times, because encoding takes long."""
        with av.open(str(source)) as container:
            second = self.record(target.with_suffix(".second.mp4"), islice(container.decode(video=0), RATE))
        join_videos(target, [second] * 3)
        second.unlink()
        return target


FULL_HD = Camera("libx264", 1920, 1080, 16)


def join_videos(path: Path, parts: Iterable[Path]) -> Path:
    """Write videos of one camera one after the other, without encoding them again."""
    start = 0
    with av.open(str(path), "w") as container:
        for part in parts:
            with av.open(str(part)) as opened:
                source: Any = opened.streams.video[0]
                if not start:
                    container.add_stream_from_template(source)
                packet: Any
                for packet in opened.demux(source):
                    if packet.size:
                        packet.pts += start
                        packet.dts += start
                        packet.stream = container.streams.video[0]
                        container.mux(packet)
                start += round(source.frames / RATE / source.time_base)
    return path
