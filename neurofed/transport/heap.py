"""Which freed memory glibc keeps for the next chunk of a blob. Other C libraries ignore these functions."""

from __future__ import annotations

import contextlib
import ctypes

_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD, _M_ARENA_MAX = -1, -3, -8
"""Options of mallopt, from malloc.h."""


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
    with contextlib.suppress(OSError, AttributeError):
        mallopt = ctypes.CDLL(None).mallopt
        if heaps is not None:
            mallopt(_M_ARENA_MAX, heaps)
        mallopt(_M_MMAP_THRESHOLD, largest_bytes)
        mallopt(_M_TRIM_THRESHOLD, spare_bytes)


def release_free_memory(spare_bytes: int) -> None:
    """Return the free memory of all heaps to the system, except `spare_bytes`."""
    with contextlib.suppress(OSError, AttributeError):
        ctypes.CDLL(None).malloc_trim(spare_bytes)
