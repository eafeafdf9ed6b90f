"""Writes frames as an MP4 file that browsers play: H.264 in BT.709, with the sound of another video.

The encoder is x264, which comes with PyAV's wheels. Its licence is the GPL.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Iterator, Mapping
from fractions import Fraction
from pathlib import Path
from typing import Any, NamedTuple

from .host import ConfigError, warn_once
from .video_stream import convert_video_errors, import_av, open_container
from .videos import Bytes
from .whole_frames import UNSPECIFIED

ENDING = ".mp4"
ENCODER = "libx264"
ENCODER_OPTIONS = {"crf": "18", "preset": "veryfast"}
"""The default quality, 23, would lose the detail that enlarging has won."""
MAX_SIDE, MAX_PIXELS = 8192, 8192 * 4352
"""Of the highest level of H.264."""
_BT709, _LIMITED_RANGE = 1, 1
_BROWSER_SOUND = frozenset({"aac", "mp3", "mp3float"})
_AAC_BITS_PER_CHANNEL_S = 96_000
_AAC_RATE_HZ = 48_000
_FILE_OPTIONS = {"movflags": "+faststart+use_metadata_tags"}
"""A browser starts before it has the whole file, and tags can have any name."""


class VideoFormat(NamedTuple):
    """How frames are shown.

    Attributes:
        size: columns and rows; both are even.
        time_base: the seconds of one unit of a time stamp.
        frame_rate: the usual number of frames in a second.
        pixel_aspect: width of a pixel over its height.
        primaries: as in ITU-T H.273.
        transfer_curve: the same.
    """

    size: tuple[int, int]
    time_base: Fraction
    frame_rate: Fraction
    pixel_aspect: Fraction
    primaries: int
    transfer_curve: int


def check_result(target: Path, size: tuple[int, int]) -> None:
    """Raise `ConfigError` unless a video of this size can be written to this file."""
    if target.suffix.lower() != ENDING:
        raise ConfigError(f"{target}: a video is written as MP4: end the name with {ENDING}")
    if max(size) > MAX_SIDE or math.prod(size) > MAX_PIXELS:
        raise ConfigError(
            f"{target}: H.264 stores at most {MAX_SIDE}x{MAX_PIXELS // MAX_SIDE} pixels, got {size[0]}x{size[1]}: "
            "enlarge by 2, or crop the video"
        )
    if ENCODER not in import_av().codecs_available:
        raise ConfigError(f"this build of PyAV lacks the encoder {ENCODER}: install PyAV's own wheel with pip")


class VideoWriter:
    """An open result. Call `finish` after the last frame, and `close` in any case.

    Args:
        path: the file, with any ending.
        shown: the format of the frames.
        source: the video whose sound and tags are kept. Time stamps count from the start of its clock.
        tags: further ones.

    Raises:
        OSError: from any method, if the file cannot be written.
        DataError: from any method, if the sound cannot be read.
    """

    def __init__(self, path: Path, shown: VideoFormat, source: Path, tags: Mapping[str, str]) -> None:
        self._av = av = import_av()
        self._reformatter = av.video.reformatter.VideoReformatter()
        flags = av.video.reformatter.Interpolation
        self._interpolation = flags.BILINEAR | flags.ACCURATE_RND
        self._durations: dict[int, int] = {}
        self._last_frame: Any = None
        with contextlib.ExitStack() as resources:
            with convert_video_errors(source):
                original = resources.enter_context(open_container(f"file:{source}"))
            self._file = av.open(f"file:{path}", "w", format="mp4", container_options=dict(_FILE_OPTIONS))
            resources.callback(_close_quietly, self._file)
            self._file.metadata.update({**original.metadata, **tags})
            self._stream = self._add_video_stream(shown)
            with convert_video_errors(source):
                tracks = {one.index: _SoundTrack(source, one, self._file) for one in original.streams.audio}
            if original.streams.subtitles:
                warn_once(f"{source}: its subtitles are left out")
            self._sound = _iter_sound(source, original, tracks)
            self._waiting: Any = None
            self._resources = resources.pop_all()

    def _add_video_stream(self, shown: VideoFormat) -> Any:
        stream = self._file.add_stream(ENCODER, shown.frame_rate, dict(ENCODER_OPTIONS), time_base=shown.time_base)
        codec = stream.codec_context
        codec.width, codec.height = shown.size
        codec.pix_fmt, codec.sample_aspect_ratio = "yuv420p", shown.pixel_aspect
        codec.thread_type = "FRAME"  # PyAV's default cuts each frame into slices, which compress worse
        codec.colorspace, codec.color_range = _BT709, _LIMITED_RANGE
        codec.color_primaries = _BT709 if shown.primaries == UNSPECIFIED else shown.primaries
        codec.color_trc = _BT709 if shown.transfer_curve == UNSPECIFIED else shown.transfer_curve
        return stream

    def write(self, pixels: Bytes | None, stamp: int, duration: int) -> None:
        """Add an RGB frame (H, W, 3), or with None the last one again. Its times are in the format's units."""
        if pixels is not None:
            self._last_frame = self._reformatter.reformat(
                self._av.VideoFrame.from_numpy_buffer(pixels, format="rgb24"),
                format="yuv420p",
                dst_colorspace="itu709",
                dst_color_range="MPEG",
                interpolation=self._interpolation,
                threads=1,
            )
        frame = self._last_frame
        frame.pts, frame.time_base = stamp, self._stream.codec_context.time_base
        self._durations[stamp] = duration
        self._store(self._stream.encode(frame))

    def finish(self) -> None:
        """Write what the encoder holds, the rest of the sound, and the file's index."""
        self._store(self._stream.encode(None))
        self._store_sound(math.inf)
        self._file.close()

    def close(self) -> None:
        """Close the files."""
        self._resources.close()

    def _store(self, packets: list[Any]) -> None:
        for packet in packets:
            packet.duration = self._durations.pop(packet.pts)  # else the last frame would not be shown
            self._store_sound(packet.dts * packet.time_base)
            self._file.mux(packet)

    def _store_sound(self, until_s: float) -> None:
        """Sound and frames alternate in the file, so neither a player nor the writer has to hold much of one."""
        packet = self._waiting if self._waiting is not None else next(self._sound, None)
        while packet is not None and packet.dts * packet.time_base <= until_s:
            self._file.mux(packet)
            packet = next(self._sound, None)
        self._waiting = packet


def _close_quietly(file: Any) -> None:
    """After an error, the file is discarded, and that error is the one to report."""
    with contextlib.suppress(OSError, import_av().error.FFmpegError):
        file.close()


class _SoundTrack:
    """A stream of sound in the result. It is copied if browsers play its codec, and else encoded as AAC."""

    def __init__(self, source: Path, original: Any, file: Any) -> None:
        av, codec = import_av(), original.codec_context
        if codec is None:
            raise ValueError("FFmpeg has no decoder for its sound; convert that to AAC, or remove it")
        self._source = source
        self._is_copied = codec.name in _BROWSER_SOUND
        self._start_s = Fraction(original.container.start_time or 0, av.time_base)
        self._next_s = Fraction(-1)  # a codec's lead-in comes before the start
        if self._is_copied:
            self._stream = file.add_stream_from_template(original)
        else:
            layout = av.AudioLayout(f"{codec.channels}c")  # the usual order of so many channels
            self._stream = file.add_stream("aac", _AAC_RATE_HZ, layout=layout)
            self._stream.bit_rate = _AAC_BITS_PER_CHANNEL_S * codec.channels
        self._stream.metadata.update(original.metadata)

    def convert(self, packet: Any) -> Iterator[Any]:
        """The result's packets for one of the original. An empty one ends the stream."""
        if self._is_copied:
            if packet.size:
                packet.stream = self._stream
                packet.pts = packet.dts = self._place(packet.pts, packet.duration or 0, packet.time_base)
                yield packet
            return
        try:
            frames = packet.decode()
        except import_av().error.InvalidDataError:
            warn_once(f"{self._source}: damaged sound is left out")
            frames = []
        for frame in frames:
            unit_s = Fraction(1, frame.sample_rate)
            stamp = None if frame.pts is None else round(frame.pts * frame.time_base / unit_s)
            frame.pts, frame.time_base = self._place(stamp, frame.samples, unit_s), unit_s
            yield from self._stream.encode(frame)
        if not packet.size:
            yield from self._stream.encode(None)

    def _place(self, stamp: int | None, duration: int, unit_s: Fraction) -> int:
        """The result's time stamp. MP4 needs rising ones, but a clock may be missing or start again."""
        time_s = max(self._next_s, Fraction(0) if stamp is None else stamp * unit_s - self._start_s)
        self._next_s = time_s + max(1, duration) * unit_s
        return round(time_s / unit_s)


def _iter_sound(source: Path, original: Any, tracks: Mapping[int, _SoundTrack]) -> Iterator[Any]:
    if not tracks:
        return
    with convert_video_errors(source):
        for packet in original.demux(original.streams.audio):
            yield from tracks[packet.stream.index].convert(packet)
