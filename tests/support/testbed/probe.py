"""Reads what the kernel knows about a process: memory, CPU time, threads, open file descriptors."""

from __future__ import annotations

import os
import threading
from contextlib import suppress
from pathlib import Path

_TICKS_PER_S = os.sysconf("SC_CLK_TCK")


def rss_bytes(pid: int) -> int:
    """Resident memory now, in bytes."""
    return _status(pid, "VmRSS") * 1024


def anonymous_bytes(pid: int) -> int:
    """Memory without the pages of files, in bytes. The kernel may drop those at any time, which would hide a leak."""
    return (_status(pid, "RssAnon") + _status(pid, "VmSwap")) * 1024


def peak_rss_bytes(pid: int) -> int:
    """Peak of the resident memory since the process began, or since `reset_peak`."""
    return _status(pid, "VmHWM") * 1024


def reset_peak(pid: int) -> None:
    """Set the peak to the current resident memory."""
    Path(f"/proc/{pid}/clear_refs").write_text("5")


def threads(pid: int) -> int:
    """Number of threads now."""
    return _status(pid, "Threads")


def count_own_threads_outside_pools() -> int:
    """This process's threads, without the pools of asyncio and gRPC, which grow whenever all their threads are busy.

    A pool of asyncio numbers its threads from 0, so those of a second pool count.
    """
    count = 0
    for path in Path("/proc/self/task").glob("*/comm"):
        with suppress(OSError):  # the thread has just ended
            count += path.read_text().strip() != "event_engine"
    of_asyncio = {thread.name for thread in threading.enumerate() if thread.name.startswith("asyncio_")}
    return count - len(of_asyncio)


def descriptors(pid: int) -> int:
    """Number of open file descriptors now."""
    return len(list(Path(f"/proc/{pid}/fd").iterdir()))


def cpu_s(pid: int) -> float:
    """CPU time of all threads so far."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / _TICKS_PER_S


def _status(pid: int, name: str) -> int:
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith(f"{name}:"))
