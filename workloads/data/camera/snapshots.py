"""Makes files of a camera's newest frames: a JPEG image, or a clip of such images."""

from __future__ import annotations

import collections
import io
import threading
from fractions import Fraction
from typing import Any, Final, NamedTuple

from PIL import Image

from workloads.data.camera.connection import LiveFrame
from workloads.data.camera.crop import Crop
from workloads.readers.video_stream import import_av

IMAGE_ENDING: Final = ".jpg"
CLIP_ENDING: Final = ".mkv"
MAX_CLIP_BYTES: Final = 24 << 20
"""A clip that would be larger gets fewer frames. So it fits into memory, and into a request to a worker."""
_IMAGE_SIDE: Final = 720
CLIP_SIDE: Final = 360
"""Most pixels on the shorter side of an image, and of a clip."""
_JPEG_QUALITY: Final = 90
MAX_GAP_S: Final = 5.0
"""A longer step of the camera's clock, forwards or backwards, begins a new clip."""
_MILLISECOND: Final = Fraction(1, 1000)


class CameraFile(NamedTuple):
    """The content and ending of a file, and the `time.monotonic` at which its newest frame arrived."""

    content: bytes
    ending: str
    arrived_s: float
    action_s: float | None = None
    """The length of the clip, if it is an action that was found."""


class ClipFrame(NamedTuple):
    """A frame that waits for its clip, with its time by the camera's clock."""

    jpeg: bytes
    size: tuple[int, int]
    crop: Crop
    time_s: float
    arrived_s: float


class JpegEncoder:
    """Crops frames, and scales them down to at most `side` pixels on their shorter side. For one thread only."""

    def __init__(self, side: int = _IMAGE_SIDE) -> None:
        self._side, self._reformatter = side, import_av().video.reformatter.VideoReformatter()

    def find_size(self, live: LiveFrame) -> tuple[int, int]:
        """Columns and rows of the image, with square pixels."""
        width, height = live.frame.width * live.pixel_aspect * live.crop.width, live.frame.height * live.crop.height
        factor = min(1, self._side / min(width, height))
        return max(1, round(factor * width)), max(1, round(factor * height))

    def encode(self, live: LiveFrame) -> bytes:
        """The content of a JPEG file."""
        return encode_jpeg(self.scale(live))

    def scale(self, live: LiveFrame) -> Image.Image:
        """The image that `encode` compresses."""
        width, height = self.find_size(live)
        columns, rows = round(width / live.crop.width), round(height / live.crop.height)
        scaled = self._reformatter.reformat(live.frame, columns, rows, "rgb24", interpolation="AREA").to_ndarray()
        left, top = (
            min(round(live.crop.left * columns), columns - width),
            min(round(live.crop.top * rows), rows - height),
        )
        return Image.fromarray(scaled[top : top + height, left : left + width])


def encode_jpeg(image: Image.Image) -> bytes:
    """The content of a JPEG file."""
    content = io.BytesIO()
    image.save(content, "JPEG", quality=_JPEG_QUALITY)
    return content.getvalue()


class ClipBuffer:
    """The frames of the last `window_s` seconds, by the camera's clock. One thread adds them, another takes clips."""

    def __init__(self, window_s: float) -> None:
        self.window_s = window_s
        self._encoder = JpegEncoder(CLIP_SIDE)
        self._frames = collections.deque[ClipFrame]()
        self._is_full = False
        self._lock = threading.Lock()

    def add(self, live: LiveFrame) -> None:
        """Add the newest frame, and forget those before the window."""
        time_s, size = live.frame.time, self._encoder.find_size(live)
        if time_s is None:  # the first frame of an RTSP stream
            return
        if self._frames:
            last = self._frames[-1]
            least_gap_s = max(float(_MILLISECOND), self.window_s * len(last.jpeg) / MAX_CLIP_BYTES)
            if (size, live.crop) != (last.size, last.crop) or abs(time_s - last.time_s) > MAX_GAP_S + least_gap_s:
                self.clear()
            elif time_s - last.time_s < least_gap_s:
                return
        added = ClipFrame(self._encoder.encode(live), size, live.crop, time_s, live.arrived_s)
        with self._lock:
            self._frames.append(added)
            # Motion needs two frames, also if the window is shorter than their distance.
            while len(self._frames) > 2 and time_s - self._frames[0].time_s > self.window_s - _MILLISECOND:
                self._frames.popleft()
                self._is_full = True

    def clear(self) -> None:
        """Forget all frames, so that no clip spans a break."""
        with self._lock:
            self._frames.clear()
            self._is_full = False

    def take(self, after_s: float) -> CameraFile | None:
        """The window as Motion JPEG. None until it is full, and has a frame that arrived after `after_s`."""
        with self._lock:
            if not self._is_full or self._frames[-1].arrived_s <= after_s:
                return None
            frames = list(self._frames)
        return CameraFile(write_clip(frames), CLIP_ENDING, frames[-1].arrived_s)


def write_clip(frames: list[ClipFrame]) -> bytes:
    """The content of a Motion JPEG file with at least two frames."""
    av, content, first = import_av(), io.BytesIO(), frames[0]
    rate = Fraction((len(frames) - 1) / (frames[-1].time_s - first.time_s)).limit_denominator(1000)
    with av.open(content, "w", format="matroska") as container:
        stream: Any = container.add_stream("mjpeg", rate=rate, pix_fmt="yuvj420p")
        stream.codec_context.width, stream.codec_context.height = first.size
        stream.codec_context.thread_count = 1  # its encoder is opened, but not used
        for frame in frames:
            packet = av.Packet(frame.jpeg)
            packet.stream, packet.time_base, packet.is_keyframe = stream, _MILLISECOND, True
            packet.pts = packet.dts = round((frame.time_s - first.time_s) / _MILLISECOND)
            container.mux(packet)
    return content.getvalue()
