"""Finds lines in an event log without parsing it, so that a long log costs little more than a short one."""

from __future__ import annotations

import os
import re
from bisect import bisect_left
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

_SEQ: Final = re.compile(rb'\{"seq": "?([0-9]{1,18})')
_BLOCK_BYTES: Final = 1 << 18


class Line(NamedTuple):
    """A complete line with its line break, and where it starts in the file."""

    text: bytes
    offset: int


def read_lines(path: Path, offset: int = 0) -> Iterator[Line]:
    """The complete lines that start at an offset or later."""
    with path.open("rb") as file:
        offset = _seek_line(file, offset) if offset else 0
        for text in file:
            if not text.endswith(b"\n"):
                return  # the line may be incomplete, and its rest would look like another line
            yield Line(text, offset)
            offset += len(text)


def find_offset_after(path: Path, seq: int) -> int:
    """An offset before which the log has only events up to this number. It is found by bisection."""
    with path.open("rb") as file:

        def is_later(offset: int) -> bool:
            _seek_line(file, offset)
            found = _SEQ.match(file.readline())
            return not found or int(found[1]) > seq  # a reader has to see a line that is not understood here

        return bisect_left(range(file.seek(0, os.SEEK_END)), True, key=is_later) if seq else 0


def find_last_line(path: Path, part: bytes) -> Line | None:
    """The last complete line that contains a text. The search begins at the end of the file."""
    with path.open("rb") as file:
        for start in reversed(range(0, file.seek(0, os.SEEK_END), _BLOCK_BYTES)):
            first = _seek_line(file, start)
            block = file.read(max(0, start + _BLOCK_BYTES - first))
            block += file.readline() if block and not block.endswith(b"\n") else b""
            if (found := block.rfind(part, 0, block.rfind(b"\n") + 1)) >= 0:
                begin = block.rfind(b"\n", 0, found) + 1
                return Line(block[begin : block.index(b"\n", found) + 1], first + begin)
    return None


def find_line_number(path: Path, line: Line) -> int:
    """The number of a line, from 1. This reads the file up to it."""
    return next((number for number, one in enumerate(read_lines(path), 1) if one.offset >= line.offset), 0)


def _seek_line(file: BinaryIO, offset: int) -> int:
    """Go to the first line that starts at an offset or later, and return its offset."""
    if not offset:
        return file.seek(0)
    return file.seek(offset - 1) + len(file.readline())
