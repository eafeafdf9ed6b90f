"""Tells whether the file of an example has changed, and recognises it under another path."""

from __future__ import annotations

import functools
from collections.abc import Iterable
from pathlib import Path

import xxhash

from workloads.data.private.walk import FileVersion
from workloads.readers.frame_folders import list_source_files

_CHUNK_BYTES = 1 << 18
_PIECES, _PIECE_BYTES = 16, 1 << 16
LARGE_FILE_BYTES = _PIECES * _PIECE_BYTES


def read_file_version(path: Path) -> tuple[int, ...]:
    """Size and times of a file, which show whether it has changed; empty for a missing file.

    Files from an archive often have the same size and time of modification. The time of the last change of the inode
    shows that one of them was renamed to another. A folder of frames has the sums over its frames.
    """
    try:
        statuses = [file.stat() for file in list_source_files(path)]
    except OSError:
        return ()
    versions = [(status.st_size, status.st_mtime_ns, status.st_ctime_ns) for status in statuses]
    return tuple(map(sum, zip(*versions, strict=True)))


def hash_files(files: Iterable[Path], *, only_ends: bool = False) -> bytes:
    """A digest of the sizes, times of modification and contents of files, which a link or a move keeps.

    With `only_ends`, it covers only the start and the end of each content. Raises `OSError` if a file cannot be read.
    """
    digest = xxhash.xxh3_128()
    for path in files:
        status = path.stat()
        digest.update(b"%d %d " % (status.st_size, status.st_mtime_ns))
        with path.open("rb") as file:
            while chunk := file.read(_CHUNK_BYTES):
                digest.update(chunk)
                if only_ends:
                    file.seek(max(file.tell(), status.st_size - _CHUNK_BYTES))
    return digest.digest()


@functools.lru_cache(maxsize=1 << 18)
def hash_content(path: str, version: FileVersion) -> bytes:
    """A digest of all bytes of a file. Stored states have it, so it must not change.

    Each version is read once. Raises `OSError` if it cannot be.
    """
    size_bytes, _, _ = version
    digest = xxhash.xxh3_64(seed=size_bytes)
    with open(path, "rb") as file:  # noqa: PTH123  # `Path` would take as long as a small file
        while chunk := file.read(_CHUNK_BYTES):
            digest.update(chunk)
    return digest.digest()


@functools.lru_cache(maxsize=1 << 18)
def hash_pieces(path: str, version: FileVersion) -> bytes:
    """As `hash_content`, but of evenly spaced pieces of a large file. It can only show that two files differ.

    States up to version 0.10 have it, so it must not change.
    """
    size_bytes, _, _ = version
    if size_bytes <= LARGE_FILE_BYTES:
        return hash_content(path, version)
    digest = xxhash.xxh3_64(seed=size_bytes)
    with Path(path).open("rb") as file:
        for offset in range(0, size_bytes, size_bytes // _PIECES):
            file.seek(offset)
            digest.update(file.read(_PIECE_BYTES))
    return digest.digest()
