"""Common parts of the readers of event recordings: sizes, limits, text headers and clocks."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from ..host import ConfigError, DataError
from .frames import Events, Integers

MAX_EVENTS: Final = 1 << 25
"""Most events in a recording. They take 800 MiB of memory."""
MAX_BYTES: Final = 1 << 28
"""Largest size of a file, in bytes."""
MAX_OUTSIDE_FRACTION: Final = 0.01
"""Fraction of events outside the sensor that is accepted as noise of the camera's link."""
MAX_SIDE: Final = 1 << 14
_LINE_BYTES: Final = 1 << 16
_TEXT: Final = re.compile(rb"[^\x00-\x08\x0b\x0c\x0e-\x1f]*")


class Sensor(NamedTuple):
    """The size of a sensor, in pixels."""

    rows: int
    columns: int

    def __str__(self) -> str:
        return f"{self.columns}x{self.rows}"

    @classmethod
    def parse(cls, text: str) -> Sensor:
        """Read COLUMNSxROWS.

        Raises:
            ConfigError: if the text is not such a size.
        """
        matched = re.fullmatch(r"(\d{1,5})x(\d{1,5})", text.strip())
        sides = tuple(map(int, matched.groups())) if matched else (0, 0)
        if not all(1 <= side <= MAX_SIDE for side in sides):
            raise ConfigError(f"invalid sensor size {text!r}; write COLUMNSxROWS, such as 640x480, up to {MAX_SIDE}")
        return cls(sides[1], sides[0])


class EventRecording(NamedTuple):
    """A recording. All its events are on the sensor."""

    events: Events
    sensor: Sensor


ReaderResult = tuple[Events, Sensor | None]
"""The result of a reader: events, and the sensor's size if the file contains it."""


def find_inside(events: Events, sensor: Sensor) -> NDArray[np.bool_]:
    """For each event, whether it is on the sensor."""
    return (events.x >= 0) & (events.x < sensor.columns) & (events.y >= 0) & (events.y < sensor.rows)


def check_size(path: Path, size_bytes: int) -> None:
    """Raise an error if a file would take too much memory.

    Raises:
        DataError: if the file, or its unpacked content, is too large.
    """
    if size_bytes > MAX_BYTES:
        raise DataError(f"{path}: expected at most {MAX_BYTES} bytes, got {size_bytes}: cut the recording")


@contextmanager
def wrap_errors(path: Path, file_format: str) -> Iterator[None]:
    """Context manager: turns every error of a library into a `DataError` that names the file."""
    try:
        yield
    except DataError:
        raise
    except Exception as error:
        raise DataError(f"{path}: cannot be read as {file_format}: {error}") from None


def parse_text_header(content: bytes, mark: bytes, last: str) -> tuple[list[str], int]:
    """Read the text at the beginning of a file.

    Args:
        content: content of the file.
        mark: the first characters of each line.
        last: the last line, in lower case and without the mark, if the format has one.

    Returns:
        The lines without marks and surrounding spaces, and the position at which the data begin.
    """
    lines: list[str] = []
    offset = 0
    while content.startswith(mark, offset):
        end = content.find(b"\n", offset, offset + _LINE_BYTES)
        # Data may begin with the same byte, but soon contain bytes that text never has.
        if end < 0 or not _TEXT.fullmatch(content, offset, end):
            break
        lines.append(content[offset + len(mark) : end].decode("latin-1").strip())
        offset = end + 1
        if lines[-1].lower() == last:
            break
    return lines, offset


def read_words(path: Path, content: bytes, offset: int, word: str | np.dtype[Any]) -> NDArray[Any]:
    """Read everything after a file's header as words of one type.

    Raises:
        DataError: if the last word is cut off.
    """
    dtype: np.dtype[Any] = np.dtype(word)
    if (len(content) - offset) % dtype.itemsize:
        raise DataError(
            f"{path}: the file is cut off: its {len(content) - offset} bytes after the header "
            f"are not whole words of {dtype.itemsize} bytes"
        )
    return np.frombuffer(content, dtype, offset=offset)


def concatenate_events(path: Path, parts: Iterable[Events]) -> Events:
    """The events of all parts, in order.

    Raises:
        DataError: if there are too many.
    """
    checked_parts: list[Events] = []
    count = 0
    for part in parts:
        count += len(part.time_us)
        if count > MAX_EVENTS:
            raise DataError(f"{path}: the recording has more than {MAX_EVENTS} events; cut it into shorter ones")
        checked_parts.append(part)
    if not checked_parts:
        nothing = np.zeros(0, np.int64)
        return Events(nothing, nothing, nothing.astype(bool), nothing)
    if len(checked_parts) == 1:
        return checked_parts[0]
    return Events(*(np.concatenate(column) for column in zip(*checked_parts, strict=True)))


def unwrap_clock(time: Integers, bits: int) -> Integers:
    """Correct the times of a clock that restarts at 0 after 2^bits: a step back of half its range is a restart."""
    restarted = np.diff(time, prepend=time[:1]) < -(1 << (bits - 1))
    return time + (np.cumsum(restarted) << bits)
