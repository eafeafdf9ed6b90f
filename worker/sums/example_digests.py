"""Identifies examples by their content, so that a moved or renamed file stays the same example."""

from __future__ import annotations

import functools
import os
from collections import Counter
from collections.abc import Iterable
from pathlib import Path
from typing import Final, NamedTuple

import xxhash

from workloads.own_data import Example
from workloads.readers.clip_paths import ClipPath
from workloads.readers.frame_folders import list_source_files

_PIECES: Final = 16
_PIECE_BYTES: Final = 1 << 16
"""Of a larger file, evenly spaced pieces are read. A board's videos can have many gigabytes."""


class ExampleDigest(NamedTuple):
    """An example's content, and its role: its label, and its number among the copies that have this label."""

    content: int
    role: int


def hash_examples(folder: Path, examples: Iterable[Example]) -> list[ExampleDigest]:
    """A digest of each example. No two are equal."""
    digests = []
    copies = Counter[tuple[int, str]]()
    for example in examples:
        content = _hash_content(folder, example.path)
        label = example.label.lstrip("0") if example.label.isdecimal() else example.label  # `7` is the class `007`
        copies[content, label] += 1
        digests.append(ExampleDigest(content, xxhash.xxh3_64_intdigest(os.fsencode(label), copies[content, label])))
    return digests


def hash_contents(folder: Path, examples: Iterable[Example]) -> dict[str, int]:
    """A digest of each example's content, by its path."""
    return {example.path: _hash_content(folder, example.path) for example in examples}


def hash_path(folder: Path, path: str) -> int:
    """The digest that version 0.4 has stored: of an example's path and size."""
    try:
        size_bytes = sum(file.stat().st_size for file in list_source_files(folder / path))
    except OSError:
        size_bytes = 0
    return xxhash.xxh3_64_intdigest(os.fsencode(path), size_bytes)


def _hash_content(folder: Path, path: str) -> int:
    time_range = ClipPath.parse(path)._replace(source="").format()
    digest = xxhash.xxh3_64(time_range.encode())
    try:
        for file in list_source_files(folder / path):
            status = file.stat()
            digest.update(_hash_file(str(file), status.st_size, status.st_ino, status.st_ctime_ns))
    except OSError:  # it has gone since the folder was listed
        return hash_path(folder, path)
    return digest.intdigest()


@functools.lru_cache(maxsize=1 << 18)
def _hash_file(path: str, size_bytes: int, _inode: int, _changed_ns: int) -> bytes:
    digest = xxhash.xxh3_64(seed=size_bytes)
    with Path(path).open("rb") as file:
        for offset in range(0, size_bytes, max(_PIECE_BYTES, size_bytes // _PIECES)):
            file.seek(offset)
            digest.update(file.read(_PIECE_BYTES))
    return digest.digest()
