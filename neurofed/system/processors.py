"""The number of CPU cores that this process may use, and a worker's share of them."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

_MAX_DEFAULT_THREADS = 8
"""A layer's work is rarely cut into more parts."""
_QUOTA_FILES = {"": ("cpu.max",), "cpu": ("cpu.cfs_quota_us", "cpu.cfs_period_us")}
"""The files with quota and period, by the controller's folder: control groups of version 2 and 1."""


def count_cores(proc: Path = Path("/proc"), cgroups: Path = Path("/sys/fs/cgroup")) -> int:
    """The cores that the process is allowed on, and that the CPU quota of its container or service keeps busy."""
    limits = [len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1]
    with contextlib.suppress(OSError):
        for line in (proc / "self/cgroup").read_text(errors="replace").splitlines():
            _, controllers, group = line.split(":", 2)
            for controller in _QUOTA_FILES.keys() & controllers.split(","):
                limits += _iter_quotas(cgroups / controller, Path(group.lstrip("/")), controller)
    return min(limits)


def choose_threads(*, workers: int = 1, has_camera: bool = False) -> int:
    """The default threads of each of so many workers on this machine. A camera keeps one core for its decoding."""
    threads = min((count_cores() - has_camera) // workers, _MAX_DEFAULT_THREADS)
    with contextlib.suppress(KeyError, ValueError):
        threads = min(threads, int(os.environ["OMP_NUM_THREADS"]))
    return max(1, threads)


def _iter_quotas(root: Path, group: Path, controller: str) -> Iterator[int]:
    """The quotas of a control group and those above it, in cores, rounded up."""
    for level in (group, *group.parents):
        with contextlib.suppress(OSError, ValueError):  # no file, or "max"
            text = " ".join((root / level / name).read_text() for name in _QUOTA_FILES[controller])
            quota_us, period_us = map(int, text.split())
            if quota_us > 0:
                yield -(-quota_us // period_us)
