"""Turns the bytes of all text files into text: UTF-8 with or without a byte order mark, or UTF-16 with one."""

from __future__ import annotations

import codecs
import io
import re
from pathlib import Path
from typing import Any, BinaryIO, Final, TextIO

from neuro_engine.nesting import parse_json, parse_toml

MAX_BYTES: Final = 1 << 28
"""Largest size of a file, ten times that of published lists and captions."""
MAX_TOML_BYTES: Final = 1 << 24
NOT_TEXT: Final = re.compile(r"[\x00\udc80-\udcff]")
"""Finds a zero byte, or what `open_text` has put in place of a byte that it cannot decode."""
NOT_TEXT_ADVICE: Final = "it is not UTF-8 text: save the file as UTF-8"
_MARK_BYTES: Final = "neurofed-mark-bytes"


def open_text(path: Path) -> TextIO:
    """Open a text file of any size. The caller refuses the parts that it uses if they are `NOT_TEXT`.

    Undecodable bytes raise no error here, because a table may have them in a column that is not read.
    """
    return _decode_file(path.open("rb"))


def _decode_file(file: BinaryIO) -> TextIO:
    """All line ends become newlines."""
    is_utf16 = file.read(2) in (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)
    file.seek(0)
    return io.TextIOWrapper(file, "utf-16" if is_utf16 else "utf-8-sig", _MARK_BYTES)


def _mark_bytes(error: UnicodeError) -> tuple[str, int]:
    """As Python's handler `surrogateescape`, which fails on damaged UTF-16."""
    assert isinstance(error, UnicodeDecodeError)
    return "".join(chr(0xDC80 | byte) for byte in error.object[error.start : error.end]), error.end


codecs.register_error(_MARK_BYTES, _mark_bytes)


def decode(data: bytes) -> str:
    """The whole text of a file's content. Raises a `ValueError` that names the first line that is not text."""
    text = _decode_file(io.BytesIO(data)).read()
    if found := NOT_TEXT.search(text):
        line = text.count("\n", 0, found.start()) + 1
        raise ValueError(f"line {line}: {NOT_TEXT_ADVICE}")
    return text.replace("\ufeff", "")  # joined files have byte order marks in their middle


def read_text(path: Path, max_bytes: int = MAX_BYTES) -> str:
    """Read a text file.

    Raises:
        OSError: if the file cannot be read.
        ValueError: if the file is too large or is not text.
    """
    if (size_bytes := path.stat().st_size) <= max_bytes:
        with path.open("rb") as file:
            data = file.read() if path.is_file() else file.read(max_bytes + 1)  # a pipe has no size
        if (size_bytes := len(data)) <= max_bytes:
            return decode(data)
    raise ValueError(f"expected at most {max_bytes:,} bytes, got {size_bytes:,}")


def read_toml(path: Path) -> dict[str, Any]:
    """Read the tables of a TOML file. Errors are as in `read_text`."""
    return parse_toml(read_text(path, MAX_TOML_BYTES))


def read_json(path: Path) -> Any:
    """Read a JSON file. Errors are as in `read_text`."""
    return parse_json(read_text(path))
