"""Identifies examples by their content, so that a moved or renamed file stays the same example."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import NamedTuple

import xxhash

from workloads.data.private.duplicates import group_by
from workloads.data.private.file_digest import hash_content, hash_whole_content
from workloads.data.private.walk import FileVersion, get_version
from workloads.own_data import Example
from workloads.readers.clip_paths import ClipPath
from workloads.readers.frame_folders import list_source_files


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
    """A digest of each example's content, by its path. Different files with equal pieces get that of all bytes."""
    digests = {example.path: _hash_content(folder, example.path) for example in examples}
    for paths in group_by(digests, digests.__getitem__).values():
        if len(paths) > 1:
            whole = {path: _hash_content(folder, path, hash_whole_content) for path in paths}
            if len(set(whole.values())) > 1:
                digests |= whole
    return digests


def hash_path(folder: Path, path: str) -> int:
    """A digest of an example's path and size. Stored states of version 0.4 have it, so it must not change."""
    try:
        size_bytes = sum(file.stat().st_size for file in list_source_files(folder / path))
    except OSError:
        size_bytes = 0
    return xxhash.xxh3_64_intdigest(os.fsencode(path), size_bytes)


def _hash_content(folder: Path, path: str, hash_file: Callable[[str, FileVersion], bytes] = hash_content) -> int:
    time_range = ClipPath.parse(path)._replace(source="").format()
    digest = xxhash.xxh3_64(time_range.encode())
    try:
        for file in list_source_files(folder / path):
            digest.update(hash_file(str(file), get_version(file.stat())))
    except OSError:  # it has gone since the folder was listed
        return hash_path(folder, path)
    return digest.intdigest()
