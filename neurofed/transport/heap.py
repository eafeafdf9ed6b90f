"""Which freed memory glibc keeps for the next chunk of a blob. Other C libraries ignore these functions."""

from __future__ import annotations

import contextlib
import ctypes
from collections.abc import Iterator

_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD, _M_ARENA_MAX = -1, -3, -8
"""Options of mallopt, from malloc.h."""
_MOST_BYTES = 32 << 20
"""The highest limit for blocks that glibc accepts."""
_limits: list[int] = []
"""The two that this process has set, if it has."""


def retain_freed_memory(largest_bytes: int, spare_bytes: int, *, heaps: int | None = None) -> None:
    """Keep freed memory in the heap.

    By default glibc starts to do this after the first large block was freed. Before that, each chunk needs new pages
    from the kernel, which takes longer than its transfer.

    Args:
        largest_bytes: larger blocks come from the kernel and go back to it at once. glibc then no longer changes this
            limit by itself. Without a limit, large blocks remain in a heap that can shrink only at its end.
        spare_bytes: the heap keeps at most this much free memory at its end.
        heaps: most heaps of all threads together; None for glibc's own number, several for each processor.
    """
    _limits[:] = largest_bytes, spare_bytes
    with contextlib.suppress(OSError, AttributeError):
        mallopt = ctypes.CDLL(None).mallopt
        if heaps is not None:
            mallopt(_M_ARENA_MAX, heaps)
        mallopt(_M_MMAP_THRESHOLD, largest_bytes)
        mallopt(_M_TRIM_THRESHOLD, spare_bytes)


@contextlib.contextmanager
def retain_large_blocks() -> Iterator[None]:
    """Context manager for work with large tensors, in a process that otherwise keeps little. It then frees them."""
    if not _limits or _limits[0] >= _MOST_BYTES:
        yield
        return
    largest_bytes, spare_bytes = _limits
    retain_freed_memory(_MOST_BYTES, 4 * _MOST_BYTES)
    try:
        yield
    finally:
        retain_freed_memory(largest_bytes, spare_bytes)
        release_free_memory(spare_bytes)


def release_free_memory(spare_bytes: int) -> None:
    """Return the free memory of all heaps to the system, except `spare_bytes`."""
    with contextlib.suppress(OSError, AttributeError):
        ctypes.CDLL(None).malloc_trim(spare_bytes)
