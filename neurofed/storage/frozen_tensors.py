"""Finds the tensors of a new frozen file in the files that a machine already has, so that they travel only once.

Each step of feature statistics makes a new file of constants, but its large matrices are those of the step before.
A checksum only finds a candidate. The digest of the whole new file proves that it was right.
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from neuro_engine.nesting import parse_json
from neurofed.storage.frozen_store import read_piece
from neurofed.transport.buffers import Checksum
from neurofed.transport.framing import CHUNK_BYTES, MIN_CHUNK_BYTES
from neurofed.v1.fleet_pb2 import FileTensor

_MAX_TENSORS: Final = 512
"""Only the largest tensors are listed, so that the list is no longer than the smallest chunk."""
_LENGTH_BYTES: Final = 8
_MAX_HEADER_BYTES: Final = 16 << 20


class TensorCopy(NamedTuple):
    """A tensor of the new file, from `offset` to `end`, that another file has at `source_offset`."""

    offset: int
    end: int
    source: Path
    source_offset: int

    def read(self, offset: int, size_bytes: int) -> bytes:
        """The bytes at this offset of the new file. There are fewer if the other file is gone."""
        try:
            return read_piece(self.source, self.source_offset + offset - self.offset, size_bytes)[0]
        except OSError:
            return b""


@functools.lru_cache(maxsize=16)
def describe_tensors(path: Path) -> tuple[FileTensor, ...]:
    """The large tensors of an undamaged frozen file. A file that is no safetensors file has none."""
    return tuple(
        FileTensor(offset=offset, size_bytes=size_bytes, xxh3_128=_compute_checksum(path, offset, size_bytes))
        for offset, size_bytes in _list_places(path)
    )


def find_copies(tensors: Sequence[FileTensor], files: Iterable[Path]) -> list[TensorCopy]:
    """Those tensors of a new file that one of these files has too, in the order of the new file."""
    tensors = tensors[:_MAX_TENSORS]
    missing = {(tensor.size_bytes, tensor.xxh3_128) for tensor in tensors}
    found: dict[tuple[int, bytes], tuple[Path, int]] = {}
    for path in files:
        sizes = {size_bytes for size_bytes, _ in missing - found.keys()}
        with contextlib.suppress(OSError):  # another process may prune the store
            for offset, size_bytes in _list_places(path):
                if size_bytes in sizes:
                    found[size_bytes, _compute_checksum(path, offset, size_bytes)] = path, offset
    return sorted(
        TensorCopy(tensor.offset, tensor.offset + tensor.size_bytes, *source)
        for tensor in tensors
        if (source := found.get((tensor.size_bytes, tensor.xxh3_128)))
    )


def _list_places(path: Path) -> list[tuple[int, int]]:
    """The offset and the size of each large tensor. The safetensors library does not tell offsets."""
    length, file_bytes = read_piece(path, 0, _LENGTH_BYTES)
    header_bytes = int.from_bytes(length, "little")
    data_offset = _LENGTH_BYTES + header_bytes
    if header_bytes > _MAX_HEADER_BYTES:
        return []
    try:
        header = parse_json(read_piece(path, _LENGTH_BYTES, header_bytes)[0])
        ranges = [entry["data_offsets"] for name, entry in header.items() if name != "__metadata__"]
        places = [(data_offset + int(start), int(end) - int(start)) for start, end in ranges]
    except (ValueError, KeyError, TypeError, AttributeError, OverflowError):
        return []
    large = [(offset, size) for offset, size in places if size >= MIN_CHUNK_BYTES and 0 < offset <= file_bytes - size]
    return sorted(large, key=lambda place: -place[1])[:_MAX_TENSORS]


def _compute_checksum(path: Path, offset: int, size_bytes: int) -> bytes:
    checksum = Checksum()
    for start in range(0, size_bytes, CHUNK_BYTES):
        checksum.update(read_piece(path, offset + start, min(CHUNK_BYTES, size_bytes - start))[0])
    return checksum.digest()
