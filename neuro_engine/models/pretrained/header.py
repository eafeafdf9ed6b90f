"""Reads the header of a safetensors file that is not trusted, without torch. Errors never quote its content."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

from neuro_engine.nesting import parse_json

MAX_FILE_BYTES = 1 << 29
"""Largest file of weights, before or after the conversion. ResNet-152 has 242 MB in float32."""
MAX_XCLIP_BYTES = 1 << 30
"""The limit for X-CLIP before its conversion. Its 786 MB are never read at once."""
_MAX_HEADER_BYTES = 1 << 20
_LENGTH_BYTES = 8

Shape = tuple[int, ...]


class Header(NamedTuple):
    """The shape and the type ("F16") of each tensor, and the file's metadata."""

    shapes: Mapping[str, Shape]
    dtypes: Mapping[str, str]
    metadata: Mapping[str, Any]


def read_bytes(file: bytes | Path, limit: int = MAX_FILE_BYTES, max_file_bytes: int = MAX_FILE_BYTES) -> bytes:
    """The first `limit` bytes of a file or of its content.

    Raises:
        ValueError: if the file cannot be read or is larger than `max_file_bytes`.
    """
    if not isinstance(file, Path):
        _check_size(len(file), max_file_bytes)
        return file[:limit]
    try:
        _check_size(size_bytes := file.stat().st_size, max_file_bytes)
        if not file.is_file():
            raise ValueError("it is not a regular file")
        with file.open("rb") as stream:
            return stream.read(min(limit, size_bytes))
    except OSError as error:
        raise ValueError(f"cannot read the file: {error.strerror}") from None


def _check_size(size_bytes: int, max_file_bytes: int) -> None:
    if size_bytes > max_file_bytes:
        raise ValueError(f"expected a file of at most {max_file_bytes >> 20} MiB, got {size_bytes >> 20} MiB")


def read_header(file: bytes | Path, max_file_bytes: int = MAX_FILE_BYTES) -> Header:
    """Read the header of a safetensors file or of its content.

    Raises:
        ValueError: if it cannot be read, is too large, or is not a safetensors file.
    """
    start = read_bytes(file, _LENGTH_BYTES + _MAX_HEADER_BYTES, max_file_bytes)
    length = int.from_bytes(start[:_LENGTH_BYTES], "little")
    try:
        entries = parse_json(start[_LENGTH_BYTES : _LENGTH_BYTES + length])
        metadata = dict(entries.pop("__metadata__", None) or {})
        shapes = {name: tuple(map(int, entry["shape"])) for name, entry in entries.items()}
        return Header(shapes, {name: str(entry["dtype"]) for name, entry in entries.items()}, metadata)
    except (ValueError, TypeError, KeyError, AttributeError, OverflowError):
        raise ValueError("it is not a safetensors file") from None
