"""Reads text files of chips and sparsities: UTF-8, with or without a byte order mark, or UTF-16 with one."""

from __future__ import annotations

import codecs
import tomllib
from pathlib import Path
from typing import Any

_MAX_BYTES = 1 << 24


def read_text(path: Path) -> str:
    """Read a small text file.

    Raises:
        OSError: if the file cannot be read.
        ValueError: if the file is too large or is not text.
    """
    if (size := path.stat().st_size) > _MAX_BYTES:
        raise ValueError(f"the file is too large: {size:,} bytes, but at most {_MAX_BYTES:,} are allowed")
    with path.open("rb") as file:
        data = file.read(_MAX_BYTES)  # limited again, because a pipe reports no size
    wide = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    try:
        text = data.decode("utf-16" if wide else "utf-8-sig")
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise ValueError(
            f"line {line} is not UTF-8 (byte 0x{error.object[error.start]:02x}); save the file as UTF-8"
        ) from None
    if "\0" in text:
        raise ValueError(
            "the file contains zero bytes, so it may be UTF-16 without a byte order mark; save it as UTF-8"
        )
    return text.replace("\r\n", "\n").replace("\r", "\n")


def read_toml(path: Path) -> dict[str, Any]:
    """Read the tables of a TOML file. Errors are as in `read_text`."""
    try:
        return tomllib.loads(read_text(path))
    except RecursionError:
        raise ValueError("tables or lists are nested too deeply") from None
