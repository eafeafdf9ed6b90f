"""Common parts of the readers of event recordings: sizes, limits, text headers and clocks."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from neurofed.errors import ConfigError, DataError
from workloads.data.events.frames import Events, Integers

MAX_EVENTS: Final = 1 << 25
"""Most events in a recording. They take 800 MiB of memory."""
MAX_BYTES: Final = 1 << 28
"""Largest size of a file, in bytes."""
_MAX_SIDE: Final = 1 << 14
_LINE_BYTES: Final = 1 << 16
_TEXT: Final = re.compile(rb"[^\x00-\x08\x0b\x0c\x0e-\x1f]*")


class Sensor(NamedTuple):
    """The size of a sensor, in pixels."""

    rows: int
    columns: int

    def __str__(self) -> str:
        return f"{self.columns}x{self.rows}"

    @classmethod
    def of(cls, text: str) -> Sensor:
        """Read COLUMNSxROWS.

        Raises:
            ConfigError: if the text is not such a size.
        """
        matched = re.fullmatch(r"(\d{1,5})x(\d{1,5})", text.strip())
        sides = tuple(map(int, matched.groups())) if matched else (0, 0)
        if not all(1 <= side <= _MAX_SIDE for side in sides):
            raise ConfigError(f"expected the sensor's size as COLUMNSxROWS, such as 640x480, got {text!r}")
        return cls(sides[1], sides[0])


class Recorded(NamedTuple):
    """A recording. All its events are on the sensor."""

    events: Events
    sensor: Sensor


Found = tuple[Events, Sensor | None]
"""The result of a reader: events, and the sensor's size if the file contains it."""


def require_bounded(path: Path, size_bytes: int) -> None:
    """Raise an error if a file would take too much memory.

    Raises:
        DataError: if the file, or its unpacked content, is too large.
    """
    if size_bytes > MAX_BYTES:
        raise DataError(f"{path}: expected at most {MAX_BYTES} bytes, got {size_bytes}: cut the recording")


@contextmanager
def reading(path: Path, expected: str) -> Iterator[None]:
    """Context manager: turns every error of a library into a `DataError` that names the file."""
    try:
        yield
    except DataError:
        raise
    except Exception as error:
        raise DataError(f"{path}: expected {expected}, got: {error}") from None


def text_head(content: bytes, mark: bytes, last: str) -> tuple[list[str], int]:
    """Read the text at the beginning of a file.

    Args:
        content: content of the file.
        mark: the first characters of each line.
        last: the last line, in lower case and without the mark, if the format has one.

    Returns:
        The lines without marks and surrounding spaces, and the position at which the data begin.
    """
    lines: list[str] = []
    at = 0
    while content.startswith(mark, at):
        end = content.find(b"\n", at, at + _LINE_BYTES)
        # Data may begin with the same byte, but soon contain bytes that text never has.
        if end < 0 or not _TEXT.fullmatch(content, at, end):
            break
        lines.append(content[at + len(mark) : end].decode("latin-1").strip())
        at = end + 1
        if lines[-1].lower() == last:
            break
    return lines, at


def whole_words(path: Path, content: bytes, at: int, word: str | np.dtype[Any]) -> NDArray[Any]:
    """Read everything after a file's header as words of one type.

    Raises:
        DataError: if the last word is cut off.
    """
    kind: np.dtype[Any] = np.dtype(word)
    if (len(content) - at) % kind.itemsize:
        raise DataError(
            f"{path}: expected whole words of {kind.itemsize} bytes after the header, got {len(content) - at} bytes: "
            f"the file may be cut off"
        )
    return np.frombuffer(content, kind, offset=at)


def joined(path: Path, parts: Iterable[Events]) -> Events:
    """The events of all parts, in order.

    Raises:
        DataError: if there are too many.
    """
    kept: list[Events] = []
    count = 0
    for part in parts:
        count += len(part.time_us)
        if count > MAX_EVENTS:
            raise DataError(f"{path}: expected at most {MAX_EVENTS} events, got more: cut the recording")
        kept.append(part)
    if not kept:
        nothing = np.zeros(0, np.int64)
        return Events(nothing, nothing, nothing.astype(bool), nothing)
    if len(kept) == 1:
        return kept[0]
    return Events(*(np.concatenate(column) for column in zip(*kept, strict=True)))


def unwrapped(time: Integers, bits: int) -> Integers:
    """Correct the times of a clock that restarts at 0 after 2^bits: a step back of half its range is a restart."""
    again = np.diff(time, prepend=time[:1]) < -(1 << (bits - 1))
    return time + (np.cumsum(again) << bits)
