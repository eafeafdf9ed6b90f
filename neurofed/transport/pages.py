"""Memory for large arrays, in huge pages if the system has them.

New memory is expensive: the kernel clears each page and maps it at its first use. With small pages, this takes several
times as long as copying a model into them.
"""

from __future__ import annotations

import contextlib
import math
import mmap
import sys
import weakref

import numpy as np
import numpy.typing as npt

from neurofed.transport.tensors import Array

_HUGE_PAGE_BYTES = 2 << 20
_MIN_HUGE_ARRAY_BYTES = 8 * _HUGE_PAGE_BYTES
"""Smaller arrays get usual memory, because they would waste much of their last page."""
_MAP_NORESERVE = 0x4000 if sys.platform == "linux" else 0
"""Flag of Linux's mmap(2). Python has a constant for it since version 3.13."""

_spare_blocks: list[mmap.mmap] = []
"""The memory of the last array from `allocate_reusable`, if nothing uses it any more."""


def empty(shape: tuple[int, ...], dtype: npt.DTypeLike) -> Array:
    """Like `numpy.empty`. Only pages that are written take memory."""
    size_bytes = math.prod(shape) * np.dtype(dtype).itemsize
    if size_bytes < _MIN_HUGE_ARRAY_BYTES:
        return np.empty(shape, dtype)
    return np.frombuffer(_map_huge_pages(size_bytes), np.uint8, size_bytes).view(dtype).reshape(shape)


def allocate_reusable(size_bytes: int) -> npt.NDArray[np.uint8]:
    """An array of bytes. Its memory is kept for the next call with a similar size, when nothing uses it any more."""
    if size_bytes < _MIN_HUGE_ARRAY_BYTES:
        return np.empty(size_bytes, np.uint8)
    try:
        block: mmap.mmap | None = _spare_blocks.pop()
    except IndexError:
        block = None
    if block is None or len(block) != _round_up_to_pages(size_bytes):
        block = None  # frees it before there is new memory
        block = _map_huge_pages(size_bytes)
    array = np.frombuffer(block, np.uint8, size_bytes)
    weakref.finalize(array, _keep_for_reuse, block).atexit = False  # every view of the array refers to it
    return array


def _keep_for_reuse(block: mmap.mmap) -> None:
    _spare_blocks[:] = [block]


def _map_huge_pages(size_bytes: int) -> mmap.mmap:
    """Private memory of whole huge pages, which the kernel then aligns to them."""
    flags = mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS | _MAP_NORESERVE
    block = mmap.mmap(-1, _round_up_to_pages(size_bytes), flags)
    with contextlib.suppress(OSError, AttributeError):  # a kernel without huge pages, or macOS
        block.madvise(mmap.MADV_HUGEPAGE)
    return block


def _round_up_to_pages(size_bytes: int) -> int:
    return -(-size_bytes // _HUGE_PAGE_BYTES) * _HUGE_PAGE_BYTES
