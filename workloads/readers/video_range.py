"""Reads a time range of a video as a clip of its own. It seeks, so the length of the video hardly matters."""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np

from .clip_paths import TimeRange, find_source
from .host import DataError, warn_once
from .video_stream import ROUNDING_S, FrameIndex, VideoStream

_SEEK_MARGINS_S = (0, 1, 4, 16, 64)
"""In a format without an index, such as MPEG-TS, a seek ends between key frames. It is then repeated from earlier."""
_LEAD_IN_S = 2.0
"""With rough time stamps, decoding begins so long before the range."""
MAX_OVERHANG_S = 1.0
"""People round the end of the last range up to whole seconds."""
_MIN_STILL_FRAMES = 2.5
"""A range that lasts so many usual frames, but has fewer than two, is a still scene."""


class RangeStream(VideoStream):
    """A `VideoStream` that has only the frames of a time range. `decode_first` must be called first."""

    def __init__(self, path: Path, time_range: TimeRange, delay_s: float = 0.0) -> None:
        super().__init__(find_source(path))
        self._clip_path = path
        self._delay_s = delay_s
        self._range = TimeRange(time_range.start_s - delay_s, time_range.end_s - delay_s)
        self._origin: int | None = None  # the time stamp of the file's first frame

    def decode_first(self) -> Any:
        """The first frame of the whole file, from which times are counted; None if there is none."""
        first = next(self._decode_packets(self._demux_from_start()), None)
        if first is not None:
            self._origin = self._get_stamp(first)
        return first

    def measure_delay_s(self, first: Any) -> float:
        """A range is a clip with a clock of its own."""
        return 0.0

    def decode_all(self) -> Iterator[Any]:
        """The frames of the range. Damaged ones are left out.

        With a variable frame rate, a still scene may store one frame or none. The range then has the frames that a
        player shows at its start and at its end, so that it can be read as a clip without movement.
        """
        start_s, end_s = self._range
        frame_s = 1 / self.frame_rate
        time_s = -frame_s
        earlier = None
        inside: list[Any] = []  # the first frame waits until there is a second
        count = 0
        for frame in self._decode_packets(self._demux_from_range()):
            stamp = self._get_stamp(frame)
            if stamp is None or self._origin is None:
                time_s += frame_s
            else:
                time_s = self._to_time_s(stamp)
                frame.pts = stamp
            if time_s >= end_s - ROUNDING_S:
                break
            if time_s < start_s - ROUNDING_S:
                earlier = frame
                continue
            count += 1
            inside.append(frame)
            if count > 1:
                yield from inside
                inside.clear()
        else:
            frame_s = max(frame_s, self._read_duration_s(frame) if count or earlier else 0.0)
        if count < 2:
            yield from self._fill_still_scene(earlier if time_s + frame_s > start_s + ROUNDING_S else None, inside)
        warn_of_early_end(self._clip_path, end_s + self._delay_s, time_s + frame_s + self._delay_s)

    def _read_duration_s(self, frame: Any) -> float:
        return float((getattr(frame, "duration", 0) or 0) * self._stream.time_base)  # older versions of PyAV lack it

    def _fill_still_scene(self, earlier: Any, inside: list[Any]) -> Iterator[Any]:
        """`earlier` is the frame before the range if it is still shown, and `inside` has at most one frame."""
        start_s, end_s = self._range
        frame_s = 1 / self.frame_rate
        if earlier is None and not inside:
            raise create_empty_range_error(self._clip_path)
        last = inside[0] if inside else earlier
        if end_s - start_s < _MIN_STILL_FRAMES * frame_s or self._origin is None or last.pts is None:
            yield last
            return
        is_late = earlier is not None and self._to_time_s(last.pts) > start_s + ROUNDING_S
        for frame, time_s in ((earlier if is_late else last, start_s), (last, end_s - frame_s)):
            frame.pts = self._origin + round(time_s / self._stream.time_base)
            yield frame

    def read_index(self, first_stamp: int | None) -> FrameIndex | None:
        """As that of a `VideoStream`, but it reads only the packets of the range."""
        if self._origin is None or self._has_rough_stamps:
            return None
        try:
            index, reliable, _ = self._index_packets(itertools.takewhile(self._is_needed, self._demux_from_range()))
        except self._av.error.FFmpegError:
            return None
        times_s = self.to_seconds(index.frames - self._origin)
        start, end = np.searchsorted(times_s, np.subtract(self._range, ROUNDING_S))
        if not reliable or end - start < 2 or index.keys[0] > index.frames[start]:
            return None
        if self._range.end_s - times_s[-1] > MAX_OVERHANG_S:
            return None  # `decode_all` finds out whether the video ends there, or one frame is shown for long
        return index._replace(frames=index.frames[start:end])

    @property
    def _has_rough_stamps(self) -> bool:
        """Whether a packet's time can be some frames off. After a seek in MPEG-PS, FFmpeg guesses the first times."""
        return self._has_decoding_order or self._container.format.name == "mpeg"

    def _is_needed(self, packet: Any) -> bool:
        """No frame is shown before it is decoded, so a packet that is decoded after the range has none of it."""
        return packet.dts is None or self._to_time_s(packet.dts) < self._range.end_s

    def _get_stamp(self, frame: Any) -> int | None:
        stamp: int | None = frame.dts if self._has_decoding_order else frame.pts
        return stamp

    def _to_time_s(self, stamp: int) -> float:
        return (stamp - (self._origin or 0)) * float(self._stream.time_base)

    def _demux_from_range(self) -> Iterator[Any]:
        """The packets from a key frame on that is not after the start of the range."""
        if self._origin is None:
            warn_once(f"{self.path}: each time range is slow, because the video has no time stamps: convert it to MP4")
            return self._demux_from_start()
        start_s = self._range.start_s
        if self._has_rough_stamps:
            start_s -= _LEAD_IN_S
        for margin_s in _SEEK_MARGINS_S:
            with contextlib.suppress(self._av.error.FFmpegError):
                if margin_s < start_s:
                    stamp = self._origin + int((start_s - margin_s + ROUNDING_S) / self._stream.time_base)
                    self._container.seek(stamp, stream=self._stream)
                    packets = self._container.demux(self._stream)
                    key = next((packet for packet in packets if packet.is_keyframe), None)
                    shown = None if key is None else self._get_stamp(key)
                    if shown is not None and self._to_time_s(shown) <= start_s + ROUNDING_S:
                        return itertools.chain([key], packets)
        return self._demux_from_start()


def create_empty_range_error(path: Path) -> DataError:
    """The error for a range without frames."""
    return DataError(f"{path.name}: the video has no frame in this time range: give start and end in seconds")


def warn_of_early_end(path: Path, range_end_s: float, end_s: float) -> None:
    """Warn if a video ends well before the range does."""
    if range_end_s - end_s > MAX_OVERHANG_S:
        warn_once(f"{path}: the video ends at {end_s:.1f} s, before this time range does")
