"""Enlarges a video frame by frame. One thread decodes and another encodes, while the caller's runs the network."""

from __future__ import annotations

import contextlib
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from fractions import Fraction
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from .denoising import Spectrum, judge_noise, measure_noise, remove_noise
from .host import ConfigError, reserve_memory
from .video_stream import VideoStream, convert_video_errors, create_video_error
from .video_writer import VideoFormat, VideoWriter, check_result
from .videos import Bytes
from .whole_frames import FrameConverter, iter_spread_frames

_MIN_SIDE = 4
_NOISE_FRAMES = 5
"""So many frames show the noise of a whole video. Judged one by one, they would flicker."""
_WAITING_FRAMES = 2
"""Of each thread."""
_BYTES_PER_PIXEL = 110
"""Memory for each pixel of an enlarged frame. The encoder has most of it, for the frames that it looks at."""


class EnlargedVideo(NamedTuple):
    """The size of a result, its number of frames, and how many of them the network has computed."""

    rows: int
    columns: int
    frames: int
    computed_frames: int


class _Frame(NamedTuple):
    """An input of the network, or None if it equals the one before, and its times in the stream's units."""

    pixels: Bytes | None
    stamp: int
    duration: int


def enlarge_video(
    source: Path,
    target: Path,
    create_draft: Callable[[], contextlib.AbstractContextManager[Path]],
    factor: int,
    enlarge: Callable[[Bytes], Bytes],
    *,
    denoise: bool | None = None,
    progress: Callable[[int, int], None] = lambda done, total: None,
    tags: Mapping[str, str] | None = None,
) -> EnlargedVideo:
    """Write an upright, enlarged video with the times, the sound and the colours of the original.

    Args:
        source: the video. It is not changed.
        target: the file for the result.
        create_draft: a context manager for a file that becomes `target` at its end, unless there is an error.
        factor: on height and width; it is even.
        enlarge: takes and returns an RGB image (H, W, 3). A frame that equals the one before does not reach it.
        denoise: as in `denoising.prepare_input`.
        progress: called with the frames that are done, and their number.
        tags: for the result, besides those of the original.

    Raises:
        ConfigError: if the result cannot be stored in its format, or PyAV is not installed.
        DataError: if the video cannot be read, or is of a kind that `FrameConverter` refuses.
        OSError: if the result cannot be written.
    """
    with contextlib.ExitStack() as resources:
        with convert_video_errors(source):
            stream = resources.enter_context(contextlib.closing(VideoStream(source)))
            if (first := stream.decode_first()) is None:
                raise create_video_error(source, "it has no frames")
        converter = FrameConverter(source, first)
        shown = _describe_result(stream, first, converter, factor)
        _check_files(source, target, converter, shown)
        with convert_video_errors(source):
            total = stream.count_frames(first)
        noise = judge_noise(_find_typical_frame(source), denoise) if denoise is not False else None
        columns, rows = shown.size
        subject = f"{source}: a result of {columns}x{rows} pixels"
        with reserve_memory(rows * columns * _BYTES_PER_PIXEL, subject):  # only a check: the work takes too long
            draft = resources.enter_context(create_draft())
        writer = resources.enter_context(contextlib.closing(VideoWriter(draft, shown, source, tags or {})))
        decoder, encoder = (resources.enter_context(ThreadPoolExecutor(1)) for _ in range(2))
        frames = _read_ahead(_iter_frames(stream, converter, noise), decoder)
        writes: deque[Future[None]] = deque()
        done = computed = 0
        for done, (pixels, *times) in enumerate(frames, 1):
            computed += pixels is not None
            writes.append(encoder.submit(writer.write, None if pixels is None else enlarge(pixels), *times))
            if len(writes) > _WAITING_FRAMES:
                writes.popleft().result()
            progress(done, max(done, total))
        for write in writes:
            write.result()
        writer.finish()
    return EnlargedVideo(rows, columns, done, computed)


def _describe_result(stream: VideoStream, first: Any, converter: FrameConverter, factor: int) -> VideoFormat:
    columns, rows = converter.upright_size
    aspect = Fraction(stream.pixel_aspect).limit_denominator(1 << 15)
    return VideoFormat(
        (factor * columns, factor * rows),
        stream.time_base,
        Fraction(stream.frame_rate).limit_denominator(1001),
        1 / aspect if converter.is_turned else aspect,
        first.color_primaries,
        first.color_trc,
    )


def _check_files(source: Path, target: Path, converter: FrameConverter, shown: VideoFormat) -> None:
    if target.exists() and target.samefile(source):
        raise ConfigError(f"{target} is the original video, which is not overwritten: choose another name")
    if min(converter.upright_size) < _MIN_SIDE:
        size = "{}x{}".format(*converter.upright_size)
        raise ConfigError(f"{source}: expected at least {_MIN_SIDE}x{_MIN_SIDE} pixels, got {size}")
    check_result(target, shown.size)


def _find_typical_frame(source: Path) -> Bytes:
    """The one with the median noise. A title has none, and a fine texture can pass for some."""
    return sorted(iter_spread_frames(source, _NOISE_FRAMES), key=measure_noise)[_NOISE_FRAMES // 2]


def _iter_frames(stream: VideoStream, converter: FrameConverter, noise: Spectrum | None) -> Iterator[_Frame]:
    last = None
    with convert_video_errors(stream.path):
        for frame, stamp, duration in stream.decode_timed():
            pixels = converter.convert(frame)
            if last is not None and np.array_equal(pixels, last):
                yield _Frame(None, stamp, duration)
            else:
                yield _Frame(remove_noise(pixels, noise), stamp, duration)
            last = pixels


def _read_ahead(frames: Iterator[_Frame], thread: ThreadPoolExecutor) -> Iterator[_Frame]:
    coming = deque(thread.submit(next, frames, None) for _ in range(_WAITING_FRAMES))
    while (frame := coming.popleft().result()) is not None:
        coming.append(thread.submit(next, frames, None))
        yield frame
