"""Reads the header of a safetensors file that is not trusted, without torch. Errors never quote its content."""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

MAX_FILE_BYTES = 1 << 29
"""Largest file of weights, before or after the conversion. ResNet-152 has 242 MB in float32."""
_MAX_HEADER_BYTES = 1 << 20
_LENGTH_BYTES = 8

Shape = tuple[int, ...]


class Header(NamedTuple):
    """The shape and the type ("F16") of each tensor, and the file's metadata."""

    shapes: Mapping[str, Shape]
    dtypes: Mapping[str, str]
    metadata: Mapping[str, Any]


def read_bytes(file: bytes | Path, limit: int = MAX_FILE_BYTES) -> bytes:
    """The first `limit` bytes of a file or of its content.

    Raises:
        ValueError: if the file cannot be read or is larger than `MAX_FILE_BYTES`.
    """
    if not isinstance(file, Path):
        _check_size(len(file))
        return file[:limit]
    try:
        _check_size(size_bytes := file.stat().st_size)
        if not file.is_file():
            raise ValueError("it is not a regular file")
        with file.open("rb") as stream:
            return stream.read(min(limit, size_bytes))
    except OSError as error:
        raise ValueError(f"cannot read the file: {error.strerror}") from None


def _check_size(size_bytes: int) -> None:
    if size_bytes > MAX_FILE_BYTES:
        raise ValueError(f"expected a file of at most {MAX_FILE_BYTES >> 20} MiB, got {size_bytes >> 20} MiB")


def read_header(file: bytes | Path) -> Header:
    """Read the header of a safetensors file or of its content.

    Raises:
        ValueError: if it cannot be read, is too large, or is not a safetensors file.
    """
    start = read_bytes(file, _LENGTH_BYTES + _MAX_HEADER_BYTES)
    length = int.from_bytes(start[:_LENGTH_BYTES], "little")
    try:
        entries = json.loads(start[_LENGTH_BYTES : _LENGTH_BYTES + length])
        metadata = dict(entries.pop("__metadata__", None) or {})
        shapes = {name: tuple(map(int, entry["shape"])) for name, entry in entries.items()}
        return Header(shapes, {name: str(entry["dtype"]) for name, entry in entries.items()}, metadata)
    except (ValueError, TypeError, KeyError, AttributeError, OverflowError, RecursionError):
        raise ValueError("it is not a safetensors file") from None
