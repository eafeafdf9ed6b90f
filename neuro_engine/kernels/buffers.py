"""Memory for large tensors that is reused.

Without it, large blocks of memory go back to the operating system after each training step. The system must then clear
every page again before its next use, which takes up to a quarter of a training step. This module keeps the blocks. A
block is free as soon as no tensor refers to it.
"""

from __future__ import annotations

import contextlib
import math
import mmap
import sys
import threading
from collections.abc import Sequence

import torch
from torch import Tensor

MIN_BYTES = 1 << 20
"""Smaller tensors use torch's own memory."""
_PAGE_BYTES = 1 << 21
_SLACK = 1.25
"""A block may be this many times larger than the tensor in it."""


def _count_references(blocks: Sequence[object]) -> list[int]:
    """Number of references to each block, including that of this function."""
    return [sys.getrefcount(block) for block in blocks]


_UNUSED_REFERENCES = _count_references([object()])[0]
"""Number of references to a block that no tensor uses. It is measured, because it depends on the version of Python."""


class _BlockPool:
    """Blocks of memory, free or used."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._blocks: list[mmap.mmap] = []

    def take(self, size_bytes: int) -> mmap.mmap:
        """A free block of at least `size_bytes`."""
        wanted = -(-size_bytes // _PAGE_BYTES) * _PAGE_BYTES
        with self._lock:
            free = self._list_free()
            fitting = [block for block in free if wanted <= len(block) <= wanted * _SLACK]
            return min(fitting, key=len) if fitting else self._allocate(wanted, free)

    def release(self) -> None:
        """Return the free blocks to the system."""
        with self._lock:
            self._drop(self._list_free())

    def _list_free(self) -> list[mmap.mmap]:
        counts = _count_references(self._blocks)
        return [block for block, count in zip(self._blocks, counts, strict=True) if count <= _UNUSED_REFERENCES]

    def _drop(self, free: list[mmap.mmap]) -> None:
        released = {id(block) for block in free}
        self._blocks = [block for block in self._blocks if id(block) not in released]

    def _allocate(self, size_bytes: int, free: list[mmap.mmap]) -> mmap.mmap:
        """A new block. If more memory is free than used, the sizes have changed, and all free blocks are released."""
        free_bytes = sum(map(len, free))
        if free_bytes > sum(map(len, self._blocks)) - free_bytes:
            self._drop(free)
        block = mmap.mmap(-1, size_bytes, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
        with contextlib.suppress(OSError, AttributeError):  # a Raspberry Pi and macOS have no huge pages
            block.madvise(mmap.MADV_HUGEPAGE)
        self._blocks.append(block)
        return block


_blocks = _BlockPool()


def release_free() -> None:
    """Return the blocks that no tensor uses to the system, because other work follows."""
    _blocks.release()


def empty(shape: Sequence[int], dtype: torch.dtype) -> Tensor:
    """An uninitialised tensor with neighbouring channels: in channels-last format if it has four dimensions."""
    layout = torch.channels_last if len(shape) == 4 else torch.contiguous_format
    count = math.prod(shape)
    size_bytes = count * dtype.itemsize
    if size_bytes < MIN_BYTES:
        return torch.empty(tuple(shape), dtype=dtype, memory_format=layout)
    flat = torch.frombuffer(_blocks.take(size_bytes), dtype=dtype, count=count)
    if len(shape) != 4:
        return flat if len(shape) == 1 else flat.view(tuple(shape))
    _, c, h, w = shape
    return flat.as_strided(shape, (h * w * c, 1, w * c, c))


def empty_strided(shape: Sequence[int], strides: Sequence[int], dtype: torch.dtype) -> Tensor:
    """An uninitialised tensor on the CPU, with strides that leave no gaps."""
    count = math.prod(shape)
    if count * dtype.itemsize < MIN_BYTES:
        return torch.empty_strided(shape, strides, dtype=dtype, device="cpu")
    return torch.frombuffer(_blocks.take(count * dtype.itemsize), dtype=dtype, count=count).as_strided(shape, strides)
