"""Finds files with the same content, and images or videos that were only saved again or scaled."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from functools import lru_cache, partial
from pathlib import Path
from typing import Final, TypeVar

import numpy as np
from PIL import Image

from workloads.data.private.held_out import Example
from workloads.readers.clip_paths import ClipPath
from workloads.readers.frame_folders import list_source_files
from workloads.readers.images import Bytes

T = TypeVar("T")
K = TypeVar("K", bound=Hashable)
THUMBNAIL_SIDE: Final = 16
_MAX_DIFFERENCE: Final = 0.1
"""Of two near duplicates: root mean square of the difference, over the standard deviation of the pixels."""
_MAX_BRIGHTNESS_DIFFERENCE: Final = 1.5
"""In grey levels. Only thumbnails of about the same brightness are compared, which spares most pairs."""
_START_BYTES: Final = 1 << 16
_BLOCK_ROWS, _BLOCK_COLUMNS = 256, 4096


def group_by(values: Iterable[T], key: Callable[[T], K]) -> dict[K, list[T]]:
    """Group values by the result of `key`. The order of the values is kept."""
    groups: dict[K, list[T]] = {}
    for value in values:
        groups.setdefault(key(value), []).append(value)
    return groups


def find_equal_files(folder: Path, examples: Sequence[Example]) -> list[list[Example]]:
    """Groups of examples with the same content. A file is read whole only if another has its size and its start.

    Args:
        folder: the folder of the examples.
        examples: files, folders of frames, or time ranges, which are equal only if their times are.

    Raises:
        OSError: if a file was deleted in the meantime.
    """
    groups = [list(examples)]
    for describe in (_read_size, _hash_start, _hash_file):
        key = partial(_describe_example, folder, lru_cache(maxsize=16)(describe))  # ranges share their recording
        groups = [same for group in groups for same in group_by(group, key).values() if len(same) > 1]
    return groups


def _describe_example(folder: Path, describe: Callable[[Path], Hashable], example: Example) -> Hashable:
    return ClipPath.parse(example.path).time_range, *map(describe, list_source_files(folder / example.path))


def _read_size(path: Path) -> int:
    return path.stat().st_size


def _hash_start(path: Path) -> Hashable:
    try:
        with path.open("rb") as file:
            return hashlib.sha256(file.read(_START_BYTES)).digest()
    except PermissionError:  # it equals no other file
        return path


def _hash_file(path: Path) -> bytes:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").digest()


def create_thumbnail(*frames: Bytes) -> bytes:
    """The small grey pixels of an image, or of some frames of a video. Each is (H, W) or (H, W, 3)."""
    size = (THUMBNAIL_SIDE, THUMBNAIL_SIDE)
    return b"".join(
        Image.fromarray(frame).convert("L").resize(size, Image.Resampling.BILINEAR).tobytes() for frame in frames
    )


def find_near_duplicates(held_out: Sequence[bytes], training: Sequence[bytes]) -> Iterator[tuple[int, int]]:
    """For each held-out thumbnail that has a near duplicate in training, the indices of both. All have one length."""
    if not held_out or not training:
        return
    (rows, row_means, row_order), (columns, column_means, column_order) = map(_sort_by_brightness, (held_out, training))
    for start in range(0, len(rows), _BLOCK_ROWS):
        block, means = rows[start : start + _BLOCK_ROWS] - np.float32(128), row_means[start : start + _BLOCK_ROWS]
        margin = _MAX_BRIGHTNESS_DIFFERENCE
        first, end = np.searchsorted(column_means, [means[0] - margin, means[-1] + margin])
        nearest, distances = np.zeros(len(block), np.int64), np.full(len(block), np.inf)
        for left in range(first, end, _BLOCK_COLUMNS):
            window = slice(left, min(end, left + _BLOCK_COLUMNS))
            others = columns[window] - np.float32(128)
            squares = np.square(others).sum(1) - 2 * block @ others.T + np.square(block).sum(1)[:, None]
            squares[np.abs(means[:, None] - column_means[window]) > margin] = np.inf
            best = squares.min(1)
            nearest = np.where(best < distances, left + squares.argmin(1), nearest)
            distances = np.minimum(best, distances)
        # An image of one colour shows nothing that a model could remember.
        limits = _MAX_DIFFERENCE**2 * block.var(1) * block.shape[1]
        for row in np.flatnonzero((distances <= limits) & (limits > 0)):
            yield int(row_order[start + row]), int(column_order[nearest[row]])


def _sort_by_brightness(thumbnails: Sequence[bytes]) -> tuple[Bytes, np.ndarray, np.ndarray]:
    pixels = np.frombuffer(b"".join(thumbnails), np.uint8).reshape(len(thumbnails), -1)
    means = pixels.mean(1, dtype=np.float32)
    order = np.argsort(means, kind="stable")
    return pixels[order], means[order], order
