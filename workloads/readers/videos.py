"""Reads frames of video files: upright, at evenly spaced times, in grey or RGB, and scaled to a square.

Only the frames from the key frame before each wanted one are decoded. So neither time nor memory grows much with the
length of a video. A long video can be read window by window:

    with Video(path, 160, colour=True) as video:
        for window in video.iter_windows(2.0):
            frames = window.sample_frames(8)
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Iterator
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from .clip_paths import find_source
from .fit import Fit, find_content_size, pad_to_square
from .host import DataError
from .video_decoder import FrameConsumer, Selection, VideoDecoder, open_decoder
from .video_stream import ROUNDING_S, convert_video_errors, import_av

if TYPE_CHECKING:
    from typing import Self  # an export also runs on Python 3.10

Indices = NDArray[np.int64]
Bytes = NDArray[np.uint8]
ENDINGS = (
    *(".avi", ".mp4", ".mkv", ".webm", ".mov", ".m4v", ".mpg", ".mpeg", ".wmv", ".3gp", ".mts", ".264", ".265", ".3g2"),
    *(".asf", ".dav", ".divx", ".dv", ".f4v", ".flv", ".h264", ".h265", ".hevc", ".ivf", ".m1v", ".m2t", ".m2ts"),
    *(".m2v", ".mjpeg", ".mjpg", ".mxf", ".nut", ".ogv", ".qt", ".rm", ".rmvb", ".ts", ".vob", ".y4m"),
)
"""Endings of video files, in lower case."""


class Video:
    """An open video file, and a context manager that closes it. Damaged frames are left out.

    Args:
        path: the file; or a time range or a folder of frames, as `clip_paths` writes them.
        size: rows and columns S of the frames that are returned.
        colour: whether frames are RGB, (S, S, 3), or grey, (S, S).
        fit: how a frame becomes square.
        decoder: an open decoder of this file to share; see `open_in_format`.

    Attributes:
        delay_s: the time at which a player shows the first frame of a whole file. All other times count from there.

    Raises:
        ConfigError: if PyAV is not installed.
        DataError: from any method, if the file cannot be read.
    """

    def __init__(
        self, path: Path, size: int, *, colour: bool = False, fit: Fit = "stretch", decoder: VideoDecoder | None = None
    ) -> None:
        self._path = path
        self._format = FrameFormat(size, colour, fit)
        self._other_formats: dict[FrameFormat, Video] = {}
        with contextlib.ExitStack() as resources, convert_video_errors(path):
            self._decoder = decoder or resources.enter_context(open_decoder(path))
            stream, first = self._decoder.stream, self._decoder.first_frame
            self.delay_s = stream.measure_delay_s(first)
            self.scaler = FrameScaler(first, stream.pixel_aspect, size, colour=colour, fit=fit)
            self._consumer = FrameConsumer(self.scaler.scale)
            self._decoder.consumers.append(self._consumer)
            resources.callback(self._decoder.consumers.remove, self._consumer)
            self._resources = resources.pop_all()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the file."""
        self._resources.close()

    def open_in_format(self, frames: FrameFormat) -> Video:
        """The same file with other frames, from the same decoder. It stays open as long as this video."""
        if frames == self._format:
            return self
        if frames not in self._other_formats:
            other = Video(self._path, frames.size, colour=frames.colour, fit=frames.fit, decoder=self._decoder)
            self._other_formats[frames] = self._resources.enter_context(other)
        return self._other_formats[frames]

    def announce(self, select: Selection) -> None:
        """Name the frames of the next read. Reads in other formats then collect them, so one pass serves all."""
        self._consumer.announced = select

    def hold_from(self, time_s: float) -> None:
        """Keep what is decoded from this time on for all open formats, in bounded memory, and free earlier frames."""
        self._decoder.hold_from(self._count_before(time_s) - 1)  # the frame before may still be shown

    def stop_holding(self) -> None:
        """Free all frames of `hold_from`."""
        self._decoder.stop_holding()

    @property
    def times_s(self) -> NDArray[np.float64]:
        """(N,): the time at which each frame is shown. N is at least 1."""
        return self._decoder.times_s

    @property
    def duration_s(self) -> float:
        """Time from the first frame to the last."""
        return float(self.times_s[-1] - self.times_s[0])

    @property
    def length_s(self) -> float:
        """Time from the first frame to the end of the last."""
        return self.duration_s + self.frame_s

    def as_window(self) -> VideoWindow:
        """The whole video as one window."""
        return VideoWindow(self, 0.0, math.inf)

    def iter_windows(self, window_s: float) -> Iterator[VideoWindow]:
        """Windows of this length that cover the video, in order.

        A rest of less than half a window belongs to the last one. Neighbours without a new frame are one window.
        """
        number, start_s = 0, 0.0
        while start_s < self.length_s:  # the length can shrink when a window finds damage
            following = self._count_before(start_s)
            next_s = self.times_s[following] - self.times_s[0] if following < len(self.times_s) else self.length_s
            number = max(number + 1, int((next_s + ROUNDING_S) / window_s))
            end_s = number * window_s if number < round(self.length_s / window_s) else self.length_s
            yield VideoWindow(self, start_s, end_s)
            start_s = end_s

    def select_indices(self, count: int, following: int = 0, start_s: float = 0.0, end_s: float = math.inf) -> Indices:
        """The numbers of the frames that `sample_frames` returns, from 0, without the following ones."""
        times_s = self.times_s[: max(0, len(self.times_s) - following)]
        if not len(times_s):
            got = "one frame" if len(self.times_s) == 1 else f"{len(self.times_s)} frames"
            raise DataError(f"{self._path.name}: the video has only {got}; motion needs at least {following + 1}")
        start, end = self._count_before(start_s), self._count_before(end_s)
        if start >= min(end, len(times_s)):  # one frame is shown all the time
            return np.full(count, max(0, min(start, len(times_s)) - 1))
        first_s, last_s = times_s[0] + start_s, times_s[0] + min(end_s, self.length_s)
        stop = max(start + 1, end - following)  # as in a clip of its own, the following frames are in the window
        step_s = (last_s - first_s) / count
        if max(times_s[start] - first_s, last_s - self.times_s[end - 1]) > max(step_s, 2 * self.frame_s):
            # A variable frame rate: the window begins or ends with a frame that is shown for long.
            middles_s = first_s + (np.arange(count) + 0.5) * step_s
            shown: Indices = np.maximum(np.searchsorted(times_s, middles_s, side="right") - 1, 0)
            return shown
        indices: Indices = start + _select_evenly(times_s[start:stop], count)
        return indices

    def sample_frames(self, count: int, following: int = 0, *, start_s: float = 0.0, end_s: float = math.inf) -> Bytes:
        """The frames at evenly spaced times, from the first frame to the last. A short video repeats some frames.

        Args:
            count: number of frames, T.
            following: number of further frames to return after each of them.
            start_s: start of the window from which frames are taken, counted from the first frame of the video.
            end_s: its end, which is not included.

        Returns:
            (T, S, S), or with `following` (T, 1 + following, S, S). Colour is one more axis.
        """

        def select() -> Indices:
            indices = self.select_indices(count, following, start_s, end_s)
            return indices[:, None] + np.arange(1 + following) if following else indices

        return self._read_selected(select)

    def sample_pairs(self, count: int, gap: int, *, start_s: float = 0.0, end_s: float = math.inf) -> Bytes:
        """(2, T, S, S): `sample_frames` with `gap` following frames, without those between the first and the last."""
        return self._read_selected(partial(self.select_pairs, count, gap, start_s, end_s))[[0, -1]]

    def select_pairs(self, count: int, gap: int, start_s: float, end_s: float) -> Indices:
        """The numbers of the frames that `sample_pairs` reads. It returns the first row and the last."""
        offsets = np.array([0, gap])
        if self._count_before(end_s) - self._count_before(start_s) <= gap:  # the next windows need those between
            offsets = np.arange(gap + 1)
        indices: Indices = np.add.outer(offsets, self.select_indices(count, gap, start_s, end_s))
        return indices

    def sample_middles(self, count: int, start_s: float, end_s: float) -> Bytes:
        """(T, S, S): the frames in the middles of so many equal intervals of a window."""
        return self._read_selected(partial(self.select_middles, count, start_s, end_s))

    def select_middles(self, count: int, start_s: float, end_s: float) -> Indices:
        """The numbers of the frames that `sample_middles` reads."""
        return self.select_indices(2 * count + 1, 0, start_s, end_s)[1::2]

    def read_spaced(self, step_s: float, start_s: float = 0.0, end_s: float = math.inf) -> DecodedVideo:
        """The frames of a window that are at least `step_s` apart, with their times from the video's first frame."""
        select = partial(self._select_spaced, step_s, start_s, end_s)
        frames = self._read_selected(select)
        return DecodedVideo(frames, self.times_s[select()] - self.times_s[0])

    def iter_spaced(self, step_s: float, start_s: float, end_s: float) -> Iterator[tuple[Bytes, float]]:
        """`read_spaced` frame by frame, without black bars. It decodes no further than the frame that it yields."""
        for time_s in self.times_s[self._select_spaced(step_s, start_s, end_s)].tolist():
            select = partial(self._select_next, time_s)
            frames = self.scaler.remove_bars(self._read_selected(select))
            yield frames[0], float(self.times_s[select()[0]] - self.times_s[0])

    def read_all(self) -> Bytes:
        """All frames, (N, S, S). This is for short videos."""
        return self._read_selected(lambda: np.arange(len(self.times_s)))

    @cached_property
    def frame_s(self) -> float:
        """The usual time between two frames."""
        gaps_s = np.diff(self.times_s)
        return float(np.median(gaps_s[gaps_s > 0])) if gaps_s.any() else 1 / self._decoder.stream.frame_rate

    def _count_before(self, time_s: float) -> int:
        return int(np.searchsorted(self.times_s, self.times_s[0] + time_s - ROUNDING_S))

    def _select_next(self, time_s: float) -> Indices:
        """The first frame from one of `times_s` on. The frame of that time may have turned out to be damaged."""
        return np.array([min(int(np.searchsorted(self.times_s, time_s)), len(self.times_s) - 1)])

    def _select_spaced(self, step_s: float, start_s: float, end_s: float) -> Indices:
        times_s = self.times_s
        numbers = [min(self._count_before(start_s), len(times_s) - 1)]
        for number in range(numbers[0] + 1, self._count_before(end_s)):
            if times_s[number] - times_s[numbers[-1]] >= step_s:
                numbers.append(number)
        return np.array(numbers)

    def _read_selected(self, select: Selection) -> Bytes:
        return self._decoder.read(self._consumer, select)


class FrameFormat(NamedTuple):
    """The frames that a model takes. The fields are the arguments of `Video`."""

    size: int
    colour: bool = False
    fit: Fit = "stretch"

    def open(self, path: Path) -> Video:
        """Open a video whose frames have this format. Errors are those of `Video`."""
        return Video(path, self.size, colour=self.colour, fit=self.fit)


class VideoWindow(NamedTuple):
    """A part of an open video that is read as a clip of its own. The times are those of `Video.sample_frames`."""

    video: Video
    start_s: float
    end_s: float

    def open_in_format(self, frames: FrameFormat) -> VideoWindow:
        """The same part of `Video.open_in_format`."""
        return self._replace(video=self.video.open_in_format(frames))

    def sample_frames(self, count: int, following: int = 0) -> Bytes:
        """`Video.sample_frames` of this part. Call it once for a window: another call may decode the frames again."""
        return self.video.sample_frames(count, following, start_s=self.start_s, end_s=self.end_s)

    def select_indices(self, count: int, following: int = 0) -> Indices:
        """`Video.select_indices` of this part. Call it after `sample_frames`, which finds damaged frames."""
        return self.video.select_indices(count, following, self.start_s, self.end_s)


class FrameScaler:
    """Turns decoded frames into upright squares. The first frame of the video says how.

    Attributes:
        upright_size: columns and rows of the upright frames in the file.
    """

    def __init__(self, first: Any, pixel_aspect: float, size: int, *, colour: bool, fit: Fit) -> None:
        av = import_av()
        self._size, self._format = size, "rgb24" if colour else "gray"
        self._reformatter = av.video.reformatter.VideoReformatter()  # one for all frames: its tables take longest
        # `frame.side_data` would make a reference cycle, which keeps the whole frame in memory.
        self._swap, self._steps = read_orientation(av.sidedata.sidedata.SideDataContainer(first))
        width, height = first.width * pixel_aspect, first.height
        if fit == "crop":
            self._scaled = round(size * max(1, width / height)), round(size * max(1, height / width))
        else:
            self._scaled = find_content_size(width, height, size, fit)
        order = -1 if self._swap else 1
        self.upright_size: tuple[int, ...] = (first.width, first.height)[::order]
        self._upright_scaled = self._scaled[::order]
        self._offsets = [(size - side) // 2 for side in self._upright_scaled]  # left and top; `crop` has negative ones

    def scale(self, frame: Any) -> Bytes:
        """(S, S), or in colour (S, S, 3)."""
        width, height = self._scaled
        pixels = self._reformatter.reformat(frame, width=width, height=height, format=self._format).to_ndarray()
        upright = (pixels.swapaxes(0, 1) if self._swap else pixels)[:: self._steps[0], :: self._steps[1]]
        left, top = (max(0, -offset) for offset in self._offsets)
        return pad_to_square(upright[top : top + self._size, left : left + self._size], self._size)

    def remove_bars(self, frames: Bytes) -> Bytes:
        """Frames (N, S, S, ...) without the black bars of the fit `pad`."""
        left, top = (max(0, offset) for offset in self._offsets)
        width, height = self._upright_scaled
        return np.ascontiguousarray(frames[:, top : top + height, left : left + width])

    def scale_boxes(self, boxes: NDArray[np.float32]) -> NDArray[np.float32]:
        """Where boxes (N, 4) of an upright frame are in the square: left, top, right and bottom, in pixels."""
        factors = np.tile(np.divide(self._upright_scaled, self.upright_size), 2).astype(np.float32)
        return boxes * factors + np.tile(self._offsets, 2).astype(np.float32)


class DecodedVideo(NamedTuple):
    """All frames of a file, and the time at which each is shown."""

    frames: Bytes
    times_s: NDArray[np.float64]


def read_frames(
    path: Path, count: int, size: int, *, following: int = 0, colour: bool = False, fit: Fit = "stretch"
) -> Bytes:
    """`Video.sample_frames` of a whole file. Arguments and errors are those of `Video`."""
    with Video(path, size, colour=colour, fit=fit) as video:
        return video.sample_frames(count, following)


def read_video(path: Path, size: int, *, colour: bool = False) -> DecodedVideo:
    """Read all frames of a short file. Arguments and errors are those of `Video`."""
    with Video(path, size, colour=colour) as video:
        return DecodedVideo(video.read_all(), video.times_s)


def is_video(path: Path) -> bool:
    """Whether a path names a video, a time range of one, or a folder of frames."""
    return path.suffix.lower() in ENDINGS or find_source(path) != path


def is_video_file(path: Path) -> bool:
    """Whether a path has the ending of a video, and is no folder."""
    return path.suffix.lower() in ENDINGS and not path.is_dir()


def find_video(folder: Path, name: str) -> Path | None:
    """Find a clip by its file name, with or without ending. The file may have another ending, also in capitals."""
    stem = Path(name).stem if Path(name).suffix.lower() in ENDINGS else name
    endings = [version for ending in ENDINGS for version in (ending, ending.upper())]
    candidates = (folder / name, *(folder / f"{stem}{ending}" for ending in endings))
    try:
        return next((path for path in candidates if path.is_file()), None)
    except OSError:  # the name is too long for a file
        return None


def check_video(path: Path) -> None:
    """Decode the first frame of a file.

    Raises:
        ConfigError: if PyAV is not installed.
        DataError: if the frame cannot be decoded. The message has the reason.
    """
    Video(path, 1).close()


def _select_evenly(times_s: NDArray[np.float64], count: int) -> NDArray[np.int64]:
    """Numbers of the frames that are shown at evenly spaced times."""
    first, last, frame_count = times_s[0], times_s[-1], len(times_s)
    gaps = np.diff(times_s)
    if np.abs(times_s - np.linspace(first, last, frame_count)).max() <= gaps.sum() / frame_count / 4:
        return np.linspace(0, frame_count - 1, count).round().astype(np.int64)  # a constant rate, with rounded times
    half = gaps[gaps > 0].min() / 2  # take the frame in the middle of its time, not at its start
    indices: NDArray[np.int64] = np.searchsorted(times_s, np.linspace(first, last, count) + half, side="right") - 1
    return indices


def read_orientation(side_data: Any) -> tuple[bool, tuple[int, int]]:
    """How a frame becomes upright: whether rows and columns are swapped, and then the direction of each."""
    matrix = side_data.get("DISPLAYMATRIX")  # iteration gives keys or values, depending on the version of PyAV
    if matrix is None:
        return False, (1, 1)
    # A pixel at (column, row) is shown at column a column + c row, and row b column + d row.
    a, b, _, c, d = np.frombuffer(bytes(matrix), np.int32)[:5].tolist()
    swap = abs(b) > abs(a)
    down, right = (b, c) if swap else (d, a)
    return swap, (-1 if down < 0 else 1, -1 if right < 0 else 1)
