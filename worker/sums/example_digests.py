"""Identifies examples by their content, so that a moved or renamed file stays the same example."""

from __future__ import annotations

import functools
import os
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

import numpy as np
import xxhash

from workloads.data.private.disk_cache import DiskCache
from workloads.data.private.file_digest import LARGE_FILE_BYTES, hash_content
from workloads.data.private.walk import FileVersion, get_version
from workloads.own_data import Example
from workloads.readers.clip_paths import ClipPath
from workloads.readers.frame_folders import list_source_files


class ExampleDigest(NamedTuple):
    """An example's content, and its role: its label, and its number among the copies that have this label."""

    content: int
    role: int


def hash_examples(folder: Path, examples: Sequence[Example]) -> list[ExampleDigest]:
    """A digest of each example. No two are equal."""
    return add_roles(examples, hash_contents(folder, examples))


def add_roles(examples: Iterable[Example], contents: Mapping[str, int]) -> list[ExampleDigest]:
    """The digests of examples with these contents."""
    digests = []
    copies = Counter[tuple[int, str]]()
    for example in examples:
        content = contents[example.path]
        label = example.label.lstrip("0") if example.label.isdecimal() else example.label  # `7` is the class `007`
        copies[content, label] += 1
        digests.append(ExampleDigest(content, xxhash.xxh3_64_intdigest(os.fsencode(label), copies[content, label])))
    return digests


def hash_contents(folder: Path, examples: Iterable[Example]) -> dict[str, int]:
    """A digest of each example's content, by its path."""
    return {example.path: hash_example(folder, example.path, _hash_file) for example in examples}


def hash_path(folder: Path, path: str) -> int:
    """A digest of an example's path and size. Stored states of version 0.4 have it, so it must not change."""
    try:
        size_bytes = sum(file.stat().st_size for file in list_source_files(folder / path))
    except OSError:
        size_bytes = 0
    return xxhash.xxh3_64_intdigest(os.fsencode(path), size_bytes)


def hash_example(folder: Path, path: str, hash_file: Callable[[str, FileVersion], bytes]) -> int:
    """A digest of an example's time range and files."""
    time_range = ClipPath.parse(path)._replace(source="").format()
    digest = xxhash.xxh3_64(time_range.encode())
    try:
        for file in list_source_files(folder / path):
            digest.update(hash_file(str(file), get_version(file.stat())))
    except OSError:  # it has gone since the folder was listed
        return hash_path(folder, path)
    return digest.intdigest()


def _hash_file(path: str, version: FileVersion) -> bytes:
    size_bytes, _, _ = version
    return _hash_large_file(path, version) if size_bytes > LARGE_FILE_BYTES else hash_content(path, version)


@functools.lru_cache(maxsize=1 << 18)
def _hash_large_file(path: str, version: FileVersion) -> bytes:
    """The disk keeps the digest, because a board would need minutes to read all its videos after each start."""
    cache = DiskCache.from_environment()
    return cache.read(Path(path), "content", lambda _: np.frombuffer(hash_content(path, version), np.uint8)).tobytes()
