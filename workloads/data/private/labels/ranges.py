"""Compares the ranges of a table with their recordings, and turns numbers of frames into seconds.

A range outside its video is left out. One that ends more than 1 s after its video keeps the frames that exist, with a
warning. A typed table of very short ranges is refused if `1.05` may stand for `1:05`. Raw streams do not store their
length, so only `data check` finds their impossible ranges.

Clips that were already cut at the table's times are used whole. They count as cut if their names have the times, or if
each has one range of its own length and most sampled ranges end after their clip. The option `start` turns this test
off. A table that counts frames at another rate than its videos needs the option `frame_rate` or a column `fps`.
"""

from __future__ import annotations

import bisect
import math
import statistics
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from neurofed.errors import ConfigError
from workloads.data.private.labels.assignment import Match
from workloads.data.private.labels.time_columns import Unit
from workloads.data.private.reading_options import DEFAULT_FRAME_RATE, ReadingOptions, advise_option
from workloads.data.video_clock import VideoClock, read_clock, read_frame_times_s
from workloads.notices import warn_once
from workloads.readers.clip_paths import TimeRange
from workloads.readers.frame_folders import list_frame_numbers
from workloads.readers.video_range import MAX_OVERHANG_S
from workloads.readers.video_stream import ROUNDING_S

_PROBED_CLIPS: Final = 9
_LENGTH_TOLERANCE_S: Final = 0.5
_RATE_TOLERANCE: Final = 2e-4
"""29.97 stands for 30000/1001 and 23.98 for 24000/1001, but 30 is another rate."""
_MIN_USUAL_RANGE_S: Final = 0.25
_SLOW_S: Final = 5.0


class _ImpossibleRangeError(Exception):
    """A recording has nothing in a range. The text says why."""


class Cut(NamedTuple):
    """Whether most ranges end after their clip does, and whether most are as long as their clip."""

    is_beyond: bool = False
    has_lengths: bool = False


def probe_cut(folder: Path, matches: Sequence[Match], unit: Unit, options: ReadingOptions) -> Cut:
    """Look at a few clips to see whether the ranges are those of the recordings that the clips were cut from."""
    ranges = [(one.entry.path, one.row.time_range) for one in matches if one.row.time_range]
    if len(dict(ranges)) < len(ranges):  # a recording with several ranges
        return Cut()
    beyond = []
    alike = []
    for path, (start, end) in ranges[:: math.ceil(len(ranges) / _PROBED_CLIPS) or 1]:
        if clock := read_clock(folder / path):
            unit_s = 1 / (options.frame_rate or clock.frame_rate) if unit.counts_frames else 1.0
            if length_s := _find_length_s(folder / path, clock, end * unit_s):
                beyond.append(end * unit_s > length_s + _LENGTH_TOLERANCE_S)
                alike.append(abs((end - start) * unit_s - length_s) <= _LENGTH_TOLERANCE_S)
    return Cut(2 * sum(beyond) > len(beyond), 2 * sum(alike) > len(alike))


class RangeFitter:
    """Fits the rows of one table to their recordings.

    Attributes:
        unused: the place of each row whose range is impossible, and the reason.
    """

    def __init__(self, folder: Path, unit: Unit, options: ReadingOptions) -> None:
        self._folder = folder
        self._unit = unit
        self._options = options
        self._frame_numbers: dict[str, list[int]] = {}
        self._doubts: dict[str, list[str]] = {}
        self.unused: list[tuple[str, str]] = []

    def fit(self, matches: Sequence[Match]) -> list[Match]:
        """The rows that are possible, with ranges in seconds on the clock of a player.

        Raises:
            ConfigError: if the times have two readings.
        """
        fitted = [match for match in matches if not match.row.time_range]
        started_s = time.monotonic()
        for match in sorted(matches, key=lambda match: match.entry.path):
            try:
                if match.row.time_range:
                    fitted.append(self._fit_row(match, match.row.time_range))
            except _ImpossibleRangeError as error:
                self.unused.append((match.place, str(error)))
            if time.monotonic() - started_s > _SLOW_S:
                warn_once(f"{self._folder / match.table.path}: opening each video once, to compare it with the times")
        self._refuse_minutes([match for match in fitted if match.row.time_range])
        return sorted(fitted, key=lambda match: match.row.line)

    def _refuse_minutes(self, matches: Sequence[Match]) -> None:
        """People write 1.05 for 1:05. The owner settles that by stating the column or the table."""
        is_stated = "start" in self._options.columns or self._options.tables is not None
        if not matches or is_stated or self._unit != Unit.SECONDS or matches[0].table.is_export:
            return
        ranges = list(filter(None, (match.row.time_range for match in matches)))
        hundredths = [round(100 * time_s, 3) % 100 for times in ranges for time_s in times]
        is_short = statistics.median(end_s - start_s for start_s, end_s in ranges) < _MIN_USUAL_RANGE_S
        if is_short and all(number.is_integer() and number < 60 for number in hundredths):
            table = matches[0].table
            raise ConfigError(
                f"most ranges in {table.path} last less than {_MIN_USUAL_RANGE_S} s: a minute and five seconds is 1:05 "
                f"or 65, and not 1.05. If they are so short, {advise_option('start', table.get_title('start'))}"
            )

    def list_doubts(self) -> Iterator[str]:
        """A warning for each kind of doubt, with its first row."""
        for first, *others in self._doubts.values():
            yield first + (f" (further such rows: {len(others)})" if others else "")

    def _add_doubt(self, kind: str, match: Match, text: str) -> None:
        self._doubts.setdefault(kind, []).append(f"{match.place}: {text}")

    def _fit_row(self, match: Match, stated: TimeRange) -> Match:
        if match.table.index.has_folders:
            return match._replace(row=match.row._replace(time_range=self._fit_to_frames(match, stated)))
        path = self._folder / match.entry.path
        clock = read_clock(path)
        time_range = self._convert_frames(match, stated, clock) if self._unit.counts_frames else stated
        if clock:
            self._compare(match, time_range, clock.delay_s, _find_length_s(path, clock, time_range.end_s))
        return match._replace(row=match.row._replace(time_range=time_range, delay_s=clock.delay_s if clock else 0.0))

    def _compare(self, match: Match, time_range: TimeRange, delay_s: float, length_s: float) -> None:
        """`length_s` is 0 if it is not known."""
        video = match.entry.path
        start_s, end_s = time_range
        if end_s <= delay_s + ROUNDING_S:
            raise _ImpossibleRangeError(f"it ends at {end_s:g} s, but {video} has its first frame at {delay_s:g} s")
        if length_s and start_s >= length_s - ROUNDING_S:
            raise _ImpossibleRangeError(
                f"it begins at {start_s:g} s, but {video} lasts {length_s:.1f} s: write times as 62.5 or 1:02.5"
            )
        if length_s and end_s > length_s + MAX_OVERHANG_S:
            self._add_doubt("end", match, f"it ends at {end_s:g} s, but {video} lasts {length_s:.1f} s")

    def _convert_frames(self, match: Match, frames: TimeRange, clock: VideoClock | None) -> TimeRange:
        """The end of `frames` is not included."""
        video = match.entry.path
        stated_rate = self._options.frame_rate or match.row.frame_rate
        if clock is None:
            if not stated_rate:
                advice = f"replace it, or for 30 frames a second, {advise_option('frame_rate', 30)}"
                raise _ImpossibleRangeError(f"the frames of {video} cannot be counted: {advice}")
            return _divide(frames, stated_rate)
        if stated_rate and not math.isclose(stated_rate, clock.frame_rate, rel_tol=_RATE_TOLERANCE):
            source = "the option frame_rate" if self._options.frame_rate else "the table's column of frame rates"
            text = (
                f"frames are counted at {stated_rate:g} a second, but {video} has {clock.frame_rate:g}: "
                f"to count the frames of each video, remove {source}"
            )
            self._add_doubt("rate", match, text)
            return _divide(frames, stated_rate)
        if (times_s := read_frame_times_s(self._folder / video)) is None:  # such as a video with too many frames
            return TimeRange(*(clock.delay_s + time_s for time_s in _divide(frames, clock.frame_rate)))
        first, end = self._select_frames(match, frames, range(len(times_s) - 1), clock.frame_rate)
        return TimeRange(float(times_s[first]), float(times_s[end]))

    def _select_frames(self, match: Match, frames: TimeRange, numbers: Sequence[int], rate: float) -> tuple[int, int]:
        """The positions of a range's first frame and of the one after its last, among frames with these numbers."""
        first, end = (bisect.bisect_left(numbers, number) for number in frames)
        text = (
            f"it names the frames {frames.start_s:.0f} to {frames.end_s - 1:.0f}, "
            f"but {match.entry.path} has the frames {numbers[0]} to {numbers[-1]}"
        )
        if first == end:
            raise _ImpossibleRangeError(text + (", and none of these" if 0 < first < len(numbers) else ""))
        if max(numbers[0] - frames.start_s, frames.end_s - 1 - numbers[-1]) > rate * MAX_OVERHANG_S:
            self._add_doubt("end", match, text)
        return first, end

    def _fit_to_frames(self, match: Match, stated: TimeRange) -> TimeRange:
        """In a folder of frames, a time is the position of a frame over the rate."""
        path = match.entry.path
        if path not in self._frame_numbers:
            self._frame_numbers[path] = list_frame_numbers(self._folder / path)
        rate = self._options.frame_rate or DEFAULT_FRAME_RATE
        if not (numbers := self._frame_numbers[path]):  # it is left out as a folder of other files
            return stated
        if self._unit.counts_frames:
            return _divide(self._select_frames(match, stated, numbers, rate), rate)
        self._compare(match, stated, 0.0, len(numbers) / rate)
        if not self._options.frame_rate and numbers[-1] > len(numbers):
            raise ConfigError(
                f"{match.place}: {path} has {len(numbers)} frames with numbers up to {numbers[-1]}, so its times have "
                "two readings: use start_frame and end_frame, or if times count from its first image at "
                f"{rate:g} images a second, {advise_option('frame_rate', round(rate))}"
            )
        return stated


def _divide(frames: tuple[float, float], rate: float) -> TimeRange:
    return TimeRange(frames[0] / rate, frames[1] / rate)


def _find_length_s(path: Path, clock: VideoClock, end_s: float) -> float:
    """A header can be wrong, so the frames decide if a range ends after its length."""
    if 0 < clock.length_s < end_s - _LENGTH_TOLERANCE_S and (times_s := read_frame_times_s(path)) is not None:
        return max(clock.length_s, float(times_s[-1]))
    return clock.length_s
