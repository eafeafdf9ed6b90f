"""Decodes a video in one pass for several consumers, which take different frames in different formats.

Decoded frames are too large to keep. So a consumer announces the frames that it will read, and the decoder scales them
when it passes them. If they are not known yet, as in a timeline, the decoder holds the latest frames. Both only save
time: a frame that was missed is decoded again.

One pass serves all consumers because decoding large frames takes longer than training on them.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from .clip_paths import ClipPath
from .frame_folders import FrameFolderStream
from .host import DataError, warn_once
from .video_range import RangeStream
from .video_stream import FrameIndex, SeekError, VideoStream, convert_video_errors, create_video_error

Indices = NDArray[np.int64]
Bytes = NDArray[np.uint8]
Selection = Callable[[], Indices]
"""Returns numbers of frames. It is a function, because the numbers change when damaged frames are found."""

_KEPT_BYTES = 32 << 20
"""A video without an index is decoded once to count its frames. They are kept if they take no more than this."""
_HELD_DECODED_BYTES = 64 << 20
_HELD_SCALED_BYTES = 96 << 20
_SLOW_SCAN_PIXELS = 2 * 10**9
"""Decoding so many pixels takes some seconds: 80 s of 720p."""
_REORDERED_FRAMES = 16
"""A decoder changes the order of at most so many frames."""
_LOOKAHEAD_FRAMES = 3
"""A decoder has usually begun so many further frames, so a shorter seek saves nothing."""
_HELD_GAP_FRAMES = 32
"""While frames are held, no seek skips so few of them."""
_shared: ContextVar[dict[Path, VideoDecoder] | None] = ContextVar("decoders", default=None)


@dataclass(eq=False)
class FrameConsumer:
    """The scaled frames of one reader, by their numbers.

    Attributes:
        scale: turns a decoded frame into the reader's format.
        announced: the frames that it will read next, if they are known.
        recent: announced frames, and those of the last read, which the next window may need too.
        held: see `VideoDecoder.hold_from`.
        scanned: all frames of a short video without an index.
    """

    scale: Callable[[Any], Bytes]
    announced: Selection | None = None
    recent: dict[int, Bytes] = field(default_factory=dict)
    held: dict[int, Bytes] = field(default_factory=dict)
    scanned: list[Bytes] = field(default_factory=list)

    def find(self, number: int) -> Bytes | None:
        """A frame, if it is scaled already."""
        if self.scanned:
            return self.scanned[number]
        return self.recent.get(number, self.held.get(number))

    def hold(self, number: int, frame: Any) -> None:
        """Add a decoded frame to `held`, if there is room."""
        if not self.held or len(self.held) * next(iter(self.held.values())).nbytes < _HELD_SCALED_BYTES:
            self.held[number] = self.scale(frame)

    def add_scanned(self, number: int, frame: Any) -> None:
        """Add a decoded frame to `scanned`, or give up all if they are too many."""
        if len(self.scanned) == number:
            self.scanned.append(self.scale(frame))
            if len(self.scanned) * self.scanned[0].nbytes > _KEPT_BYTES:
                self.scanned.clear()


class _Cursor:
    """An open stream. `position` is the number of its next frame, or -1 if it must seek first."""

    def __init__(self, path: Path) -> None:
        self.position = -1
        self._path = path
        self._frames: Iterator[Any] = iter(())
        self.stream = _open_stream(path)
        try:
            self.first_frame = self.stream.decode_first()
            if self.first_frame is None:
                raise create_video_error(path, "it has no frames")
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        self._frames = iter(())
        self.first_frame = None
        self.stream.close()

    def seek(self, number: int, index: FrameIndex | None, gap_frames: int) -> None:
        """Go to the key frame before a frame, unless that skips at most `gap_frames`."""
        key, start = 0, 0
        if index is not None:
            key = int(np.searchsorted(index.keys, index.frames[number], side="right")) - 1
            start = int(np.searchsorted(index.frames, index.keys[key]))
            if len(index.keys) >= len(index.frames):  # each frame can be decoded alone
                gap_frames = 0
        if not max(0, start - gap_frames) <= self.position <= number:
            self._frames = self.stream.decode_all() if index is None else self.stream.decode_from(index, key)
            self.position = start

    def decode_next(self) -> Any:
        if (frame := next(self._frames, None)) is None:
            raise create_video_error(self._path, "it has changed while it was read")
        self.position += 1
        return frame


class VideoDecoder:
    """The frames of one file for all its `consumers`. The path and the errors are those of `Video`."""

    def __init__(self, path: Path) -> None:
        self._path = path
        with convert_video_errors(path):
            self._cursors = [_Cursor(path)]  # the one that was used last comes last
        self.stream = self._cursors[0].stream
        self.first_frame = self._cursors[0].first_frame
        self.consumers: list[FrameConsumer] = []
        self._held: dict[int, Any] = {}
        self._next_held: int | None = None

    def close(self) -> None:
        """Close the file, and free its frames."""
        self.first_frame = None
        self._held.clear()
        for cursor in self._cursors:
            cursor.close()

    @cached_property
    def times_s(self) -> NDArray[np.float64]:
        """(N,): the time at which each frame is shown."""
        with convert_video_errors(self._path):
            return self._scan() if self._index is None else self.stream.to_seconds(self._index.frames)

    @cached_property
    def _index(self) -> FrameIndex | None:
        return self.stream.read_index(self.first_frame.pts)

    def read(self, consumer: FrameConsumer, select: Selection) -> Bytes:
        """The selected frames. Other consumers get their announced frames on the way."""
        consumer.announced = None
        with convert_video_errors(self._path):
            try:
                return self._read(consumer, select())
            except SeekError:  # the frames have other numbers than the index says
                self._discard_index()
                return self._read(consumer, select())

    def hold_from(self, first: int) -> None:
        """Keep the frames that are decoded from this number on, as far as they fit, and free earlier ones.

        The latest stay as they are. So a frame that is freed soon, as in a pause, is never scaled.
        """
        self._next_held = max(first, self._next_held or 0)
        for held in (self._held, *(consumer.held for consumer in self.consumers)):
            for number in [number for number in held if number < first]:
                del held[number]

    def stop_holding(self) -> None:
        """Free all frames of `hold_from`."""
        self._next_held = None
        self._held.clear()
        for consumer in self.consumers:
            consumer.held.clear()

    def _discard_index(self) -> None:
        self._index = None
        del self.times_s
        self.stop_holding()
        for cursor in self._cursors:
            cursor.position = -1
        for consumer in self.consumers:
            consumer.recent.clear()

    def _read(self, consumer: FrameConsumer, indices: Indices) -> Bytes:
        numbers = indices.ravel().tolist()
        consumer.recent = {number: pixels for number in numbers if (pixels := consumer.find(number)) is not None}
        for number, receivers in sorted(self._plan_pass(consumer, numbers).items()):
            frame = self._held[number] if number in self._held else self._decode(number)
            for receiver in receivers:
                receiver.recent[number] = receiver.scale(frame)
        frames: Bytes = np.array([consumer.recent[number] for number in numbers])
        return frames.reshape(*indices.shape, *frames.shape[1:])

    def _plan_pass(self, consumer: FrameConsumer, numbers: list[int]) -> dict[int, list[FrameConsumer]]:
        """The consumers that lack each frame, up to the last frame that `consumer` lacks."""
        receivers = {number: [consumer] for number in numbers if number not in consumer.recent}
        last = max(receivers, default=-1)
        for other in self.consumers:
            if other.announced:
                for number in set(other.announced().ravel().tolist()):
                    if number <= last and other.find(number) is None:
                        receivers.setdefault(number, []).append(other)
        return receivers

    def _decode(self, number: int) -> Any:
        cursor = self._choose_cursor(number)
        cursor.seek(number, self._index, _LOOKAHEAD_FRAMES if self._next_held is None else _HELD_GAP_FRAMES)
        while True:
            frame = cursor.decode_next()
            self._hold(cursor.position - 1, frame)
            if cursor.position > number:
                return frame

    def _choose_cursor(self, number: int) -> _Cursor:
        """A second cursor fetches missed frames. A single one would go back for each, perhaps to the file's start."""
        before = [cursor for cursor in self._cursors if cursor.position <= number]
        if not before and len(self._cursors) == 1:
            self._cursors.insert(0, _Cursor(self._path))
        chosen = max(before, key=lambda cursor: cursor.position, default=self._cursors[0])
        self._cursors.remove(chosen)
        self._cursors.append(chosen)
        return chosen

    def _hold(self, number: int, frame: Any) -> None:
        if self._next_held is None or number < self._next_held:
            return
        self._next_held = number + 1
        self._held[number] = frame
        frame_bytes = sum(plane.buffer_size for plane in frame.planes)
        while len(self._held) * frame_bytes > _HELD_DECODED_BYTES:
            oldest = next(iter(self._held))
            for consumer in self.consumers:
                consumer.hold(oldest, self._held[oldest])
            del self._held[oldest]

    def _scan(self) -> NDArray[np.float64]:
        """Decode all frames for their times."""
        times_s: list[float | None] = []
        try:
            with convert_video_errors(self._path):
                for frame in self.stream.decode_all():
                    for consumer in self.consumers:
                        consumer.add_scanned(len(times_s), frame)
                    times_s.append(frame.time)
                    if len(times_s) == _SLOW_SCAN_PIXELS // (frame.width * frame.height):
                        warn_once(f"{self._path}: counting its frames first, because it is damaged or has no index")
        except DataError as error:
            if not times_s:
                raise
            warn_once(f"{self._path}: only the first {len(times_s)} frames are used, the rest cannot be read: {error}")
        if None in times_s:
            return np.arange(len(times_s)) / self.stream.frame_rate
        # Frames come in the order in which they are shown, but old AVI files have times in the order of decoding.
        return np.sort(_remove_restarts(np.array(times_s, np.float64)))


@contextlib.contextmanager
def open_decoder(path: Path) -> Iterator[VideoDecoder]:
    """Context manager: a new decoder, or the one of `share_decoders`."""
    decoders = _shared.get()
    if decoders is None:
        with contextlib.closing(VideoDecoder(path)) as decoder:
            yield decoder
        return
    if path not in decoders:
        decoders[path] = VideoDecoder(path)
    yield decoders[path]


@contextlib.contextmanager
def share_decoders() -> Iterator[dict[Path, VideoDecoder]]:
    """Context manager: this thread opens each video only once, also in functions that take a path."""
    if (outer := _shared.get()) is not None:
        yield outer
        return
    decoders: dict[Path, VideoDecoder] = {}
    token = _shared.set(decoders)
    try:
        yield decoders
    finally:
        _shared.reset(token)
        for decoder in decoders.values():
            decoder.close()


def _open_stream(path: Path) -> VideoStream | FrameFolderStream:
    clip = ClipPath.parse(path)
    if clip.frame_rate:
        return FrameFolderStream(path)
    if clip.time_range:
        return RangeStream(path, clip.time_range, clip.delay_s)
    return VideoStream(path)


def _remove_restarts(times_s: NDArray[np.float64]) -> NDArray[np.float64]:
    """Let the times go on where the clock starts again, as it does in recordings that were joined."""
    gaps_s = np.diff(times_s)
    if gaps_s.any():
        usual_s = np.median(np.abs(gaps_s[gaps_s != 0]))
        times_s[1:] += np.cumsum(np.where(gaps_s < -_REORDERED_FRAMES * usual_s, usual_s - gaps_s, 0.0))
    return times_s
