"""Decodes the frames of a video file with PyAV (extra `video`), from its start or from a key frame."""

from __future__ import annotations

import array
import contextlib
import itertools
import re
from collections.abc import Iterator
from fractions import Fraction
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from .host import ConfigError, DataError, install_command, reserve_memory, warn_once

MAX_FRAMES = 500_000
"""Most frames of a video: 4.6 hours at 30 frames a second."""
MAX_PIXELS = 2**26
"""Most pixels in a frame."""
ROUNDING_S = 1e-3
"""Files round times to this. A frame that is so little before the start of a window belongs to it."""
_DECODER_BYTES = 16
"""Memory of a decoder for each pixel of a frame. It holds several frames, from which it predicts others."""
_PLAYLISTS = frozenset({"concat", "dash", "hls", "imf"})
"""Formats that name other files. A file from the network must not make us read those."""
_DECODING_ORDER_FORMATS = frozenset({"asf", "avi"})
"""Formats that do not store when a reordered frame is shown."""
_EMPTY_MPEG4_BYTES, _VP8_SHOWN = 8, 0x10
_MISSING_S = 0.5
"""A video counts as cut off if it is shorter than its header says by more than this."""


class SeekError(Exception):
    """The frames of a file are not those that its packets announce."""


class FrameIndex(NamedTuple):
    """Time stamps in the stream's time base, ascending: of all frames, and of the key frames with that for a seek."""

    frames: NDArray[np.int64]
    keys: NDArray[np.int64]
    seeks: NDArray[np.int64]


class VideoStream:
    """The first video stream of a file. Each method ends the iterators of earlier calls.

    Errors of PyAV pass through: see `convert_video_errors`.
    """

    def __init__(self, path: Path) -> None:
        self.path, self._av = path, import_av()
        self._begun: Iterator[Any] | None = None  # all frames, while the decoder is where `decode_first` left it
        self._open()

    def close(self) -> None:
        """Close the file."""
        self._begun = None
        self._container.close()

    @property
    def pixel_aspect(self) -> float:
        """Width of a pixel over its height."""
        return float(self._stream.sample_aspect_ratio or 1)

    @property
    def frame_rate(self) -> float:
        """Frames per second, for files without time stamps."""
        return float(self._stream.guessed_rate or 25)

    @property
    def time_base(self) -> Fraction:
        """The seconds of one unit of a time stamp."""
        return Fraction(self._stream.time_base)

    def to_seconds(self, stamps: NDArray[np.int64]) -> NDArray[np.float64]:
        """Convert time stamps."""
        base = self._stream.time_base
        seconds: NDArray[np.float64] = stamps.astype(np.float64) * base.numerator / base.denominator
        return seconds

    def decode_first(self) -> Any:
        """The first frame; None if there is none."""
        frames = self._decode_strictly(self._demux_from_start())
        try:
            first = next(frames, None)
        except self._av.error.FFmpegError:
            return next(self.decode_all(), None)
        if first is not None and first.key_frame:
            self._begun = itertools.chain([first], frames)
        return first

    def _decode_strictly(self, packets: Iterator[Any]) -> Iterator[Any]:
        for packet in packets:
            for frame in packet.decode():
                self._check_size(frame.width, frame.height)
                yield frame

    def measure_delay_s(self, first: Any) -> float:
        """The time at which a player shows the first frame. Its clock may have started with the sound."""
        stamp = self._stream.start_time if first is None or self._has_decoding_order else first.pts
        if stamp is None or self._container.start_time is None:
            return 0.0
        delay_s = float(stamp * self._stream.time_base) - self._clock_start_s
        return round(delay_s, 6) if delay_s > ROUNDING_S else 0.0

    def read_length_s(self) -> float:
        """The time at which a player ends the video, according to the header; 0 if it does not say."""
        stream = self._stream
        end_s = self._read_declared_s()
        if not end_s and stream.duration:
            end_s = float(((stream.start_time or 0) + stream.duration) * stream.time_base)
        if not end_s:
            return max(0.0, float((self._container.duration or 0) / self._av.time_base))
        return max(0.0, end_s - self._clock_start_s)

    @property
    def _clock_start_s(self) -> float:
        return float((self._container.start_time or 0) / self._av.time_base)

    def decode_all(self) -> Iterator[Any]:
        """All frames. Damaged ones are left out."""
        return self._decode_packets(self._demux_from_start())

    def decode_timed(self) -> Iterator[tuple[Any, int, int]]:
        """All frames, each with a rising time stamp on a player's clock, and with its own duration.

        A frame follows the one before at once if it has no stamp, or if the clock starts again there.
        """
        usual = max(1, round(1 / (self.frame_rate * self.time_base)))
        origin, earliest, following = round(self._clock_start_s / self.time_base), 0, 0
        for frame in self.decode_all():
            stamp = frame.dts if self._has_decoding_order else frame.pts
            if stamp is not None and stamp - origin < earliest:
                origin = stamp - following
            stamp = following if stamp is None else stamp - origin
            duration = frame.duration if frame.duration > 0 else usual
            earliest, following = stamp + 1, stamp + duration
            yield frame, stamp, duration

    def count_frames(self, first: Any) -> int:
        """The number of frames, from the packets or the header. The log says if the video is cut off."""
        index = self.read_index(first.pts)
        return round(self.read_length_s() * self.frame_rate) if index is None else len(index.frames)

    def _decode_packets(self, packets: Iterator[Any]) -> Iterator[Any]:
        damage, has_frames = None, False
        for packet in packets:
            try:
                frames = packet.decode()
            except self._av.error.FFmpegError as error:
                damage = damage or error.with_traceback(None)
                continue
            for frame in frames:
                self._check_size(frame.width, frame.height)
                has_frames = True
                yield frame
        if damage and not has_frames:
            raise damage
        if damage:
            warn_once(f"{self.path}: damaged frames are left out")

    def read_index(self, first_stamp: int | None) -> FrameIndex | None:
        """Read all packets without decoding them. None if they do not say which frames there are.

        Args:
            first_stamp: time stamp of the first frame that can be decoded.
        """
        self._check_length(self._stream.frames if "mp4" in self._container.format.name else 0)
        try:
            with contextlib.closing(VideoStream(self.path)) as other:  # this one keeps its decoder's state
                index, reliable, last_packet = other._index_packets(other._demux_from_start())
        except self._av.error.FFmpegError:
            return None
        if len(index.frames):
            self._warn_if_cut_off(index.frames, last_packet)
        if not reliable or first_stamp is None or index.keys[0] > first_stamp or first_stamp not in index.frames:
            return None
        return index._replace(frames=index.frames[index.frames >= first_stamp])

    def _index_packets(self, packets: Iterator[Any]) -> tuple[FrameIndex, bool, Any]:
        """The index of some packets, whether it surely lists their frames, and the last packet."""
        stamps, keys, seeks = array.array("q"), array.array("q"), array.array("q")
        codec = self._stream.codec_context
        reliable = not self._has_decoding_order
        least_bytes = _EMPTY_MPEG4_BYTES if codec.name == "mpeg4" else 0
        is_vp8 = codec.name == "vp8"
        packet = None
        for count, packet in enumerate(filter(_has_content, packets), 1):
            self._check_length(count)
            stamp = packet.pts
            if stamp is None or packet.size <= least_bytes or (is_vp8 and not memoryview(packet)[0] & _VP8_SHOWN):
                reliable = False  # it may be no frame
            if stamp is not None and not packet.is_discard:
                stamps.append(stamp)
            if stamp is not None and packet.is_keyframe:
                keys.append(stamp)
                seeks.append(stamp if packet.dts is None else min(stamp, packet.dts))
        index = FrameIndex(np.sort(stamps), np.array(keys, np.int64), np.array(seeks, np.int64))
        if not keys or (np.diff(index.frames) <= 0).any() or (np.diff(index.keys) <= 0).any():
            reliable = False
        return index, reliable, packet

    @property
    def _has_decoding_order(self) -> bool:
        """Whether the time stamps are in the order in which the frames are decoded, not shown."""
        return bool(self._stream.codec_context.has_b_frames) and self._container.format.name in _DECODING_ORDER_FORMATS

    def decode_from(self, index: FrameIndex, key: int) -> Iterator[Any]:
        """The frames from a key frame on, whose number in `index.keys` is `key`.

        Raises:
            SeekError: if a frame is damaged, or is not the one that the index has in its place.
        """
        key_stamp = int(index.keys[key])
        first_stamp = max(key_stamp, int(index.frames[0]))
        expected = iter(index.frames[np.searchsorted(index.frames, key_stamp) :])
        frames, self._begun = self._begun, None
        try:
            if key or frames is None:
                frames = self._decode_strictly(self._demux_from_key(key_stamp, int(index.seeks[key])))
            for frame in frames:
                if key and frame.pts == key_stamp and not frame.key_frame:
                    raise SeekError
                if frame.pts is not None and frame.pts < first_stamp:  # it is before the key frame, or the clip
                    continue
                if frame.pts != next(expected, -1):
                    raise SeekError
                yield frame
        except self._av.error.FFmpegError:
            raise SeekError from None
        raise SeekError  # the caller expects another frame

    def _open(self) -> None:
        # Without `file:`, FFmpeg takes a name with a colon for an address.
        options = {"protocol_whitelist": "file", "max_pixels": str(2 * MAX_PIXELS)}
        self._container = open_container(f"file:{self.path}", options=options)
        self._at_start = True
        try:
            self._stream = self._choose_stream()
        except DataError:
            self.close()
            raise

    def _choose_stream(self) -> Any:
        if self._container.format.name in _PLAYLISTS:
            raise create_video_error(self.path, "it is a playlist; use the videos that it names")
        streams = [stream for stream in self._container.streams.video if not _is_cover(stream)]
        if not streams:
            reason = "it has only sound" if self._container.streams.audio else "it has no video stream"
            raise create_video_error(self.path, reason)
        if (codec := streams[0].codec_context) is None:
            raise create_video_error(self.path, "FFmpeg has no decoder for it; convert it to H.264")
        self._check_size(codec.width, codec.height)
        subject = f"{self.path.name}: the video of {codec.width}x{codec.height} pixels"
        with reserve_memory(codec.width * codec.height * _DECODER_BYTES, subject):
            return streams[0]

    def _demux_from_start(self) -> Iterator[Any]:
        if not self._at_start:  # not every format can seek
            self.close()
            self._open()
        self._at_start = False
        packets: Iterator[Any] = self._container.demux(self._stream)
        return packets

    def _demux_from_key(self, key_stamp: int, seek_stamp: int) -> Iterator[Any]:
        self._at_start = False
        with contextlib.suppress(self._av.error.FFmpegError):
            self._container.seek(seek_stamp, stream=self._stream)
            if packets := _skip_to_key(self._container.demux(self._stream), key_stamp):
                return packets
        return _skip_to_key(self._demux_from_start(), key_stamp) or iter(())

    def _check_size(self, width: int, height: int) -> None:
        if width * height > MAX_PIXELS:
            raise DataError(f"{self.path.name}: expected at most {MAX_PIXELS} pixels per frame, got {width}x{height}")

    def _check_length(self, frames: int) -> None:
        if frames > MAX_FRAMES:
            raise DataError(f"{self.path.name}: expected at most {MAX_FRAMES} frames: cut the video into parts")

    def _warn_if_cut_off(self, stamps: NDArray[np.int64], last_packet: Any) -> None:
        first_s, last_s = self.to_seconds(stamps[[0, -1]] + [0, last_packet.duration or 0])
        declared_s = self._read_declared_s()
        if declared_s - last_s > max(_MISSING_S, 2 * (last_s - first_s) / len(stamps)):
            warn_once(f"{self.path}: the video is cut off: it ends at {last_s:.1f} s of {declared_s:.1f} s")
        elif last_packet.is_corrupt:
            warn_once(f"{self.path}: the video is cut off in its last frame")

    def _read_declared_s(self) -> float:
        """The time at which the stream ends according to the file's header; 0 if it does not say."""
        stream, container = self._stream, self._container
        if container.format.name == "avi":  # FFmpeg fits the duration to the size of the file
            return float(stream.frames * stream.time_base)
        if "mp4" in container.format.name:
            return float(((stream.start_time or 0) + (stream.duration or 0)) * stream.time_base)
        if tag := re.fullmatch(r"(\d{1,4}):(\d\d):(\d\d(\.\d+)?)", stream.metadata.get("DURATION", "")):
            return 3600 * int(tag[1]) + 60 * int(tag[2]) + float(tag[3])
        alone = len(container.streams) == 1 and container.format.name in ("flv", "matroska,webm")
        return float((container.duration or 0) / self._av.time_base) if alone else 0.0


@contextlib.contextmanager
def convert_video_errors(path: Path) -> Iterator[None]:
    """Context manager: every error of PyAV becomes a `DataError` that names the file."""
    av = import_av()
    try:
        yield
    except (av.error.FFmpegError, OSError, ValueError, IndexError) as error:
        reason = getattr(error, "strerror", None) or str(error)
        hint = ": it is cut off, damaged or no video" if isinstance(error, av.error.InvalidDataError | EOFError) else ""
        raise create_video_error(path, reason + hint) from None


def create_video_error(path: Path, reason: str) -> DataError:
    """The error for a file that is no usable video."""
    return DataError(f"{path.name}: cannot be read as a video: {reason}")


def import_av() -> Any:
    """The package PyAV.

    Raises:
        ConfigError: if it is not installed.
    """
    try:
        import av.sidedata.sidedata
        import av.video.reformatter
    except ImportError:
        raise ConfigError(f"video files need PyAV: run {install_command('video')}") from None
    return av


def open_container(url: str, **arguments: Any) -> Any:
    """`av.open` for reading, also if a title or another tag is not UTF-8."""
    av = import_av()
    try:
        return av.open(url, **arguments)
    except UnicodeDecodeError:  # only PyAV 18 raises this, and only it has the argument
        return av.open(url, **arguments, metadata_errors="ignore")


def _skip_to_key(packets: Iterator[Any], key_stamp: int) -> Iterator[Any] | None:
    """The packets from a key frame on. None if they begin after it."""
    for packet in packets:
        if packet.is_keyframe and packet.pts is not None and packet.pts >= key_stamp:
            return itertools.chain([packet], packets) if packet.pts == key_stamp else None
    return None


def _has_content(packet: Any) -> bool:
    return bool(packet.size)


def _is_cover(stream: Any) -> bool:
    """Whether a stream is only the cover image of a song."""
    return "attached_pic" in str(getattr(getattr(stream, "disposition", None), "name", ""))
