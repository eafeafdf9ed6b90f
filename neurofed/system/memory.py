"""How much more memory this process can use, a guard for work that needs much of it, and advice if it runs out."""

from __future__ import annotations

import contextlib
import errno
import re
import resource
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

from neurofed.errors import DataError
from neurofed.units import data

SMALLER_SETTINGS = "a smaller workload.size or workload.batch_size, fewer time steps"
_GPU_SHORTAGES = ("CUDA out of memory", "CUDA error: out of memory")
_CPU_SHORTAGES = ("can't allocate memory", "not enough memory: you tried to allocate", "std::bad_alloc")
"""Texts of torch's RuntimeError, which depend on the allocator of its build."""
_CGROUP_FILES = {
    "": ("memory.max", "memory.current", ""),
    "memory": ("memory.limit_in_bytes", "memory.usage_in_bytes", "total_"),
}
"""Limit, usage and prefix of the statistics, by the controller's folder: control groups of version 2 and 1."""
_UNCHECKED_BYTES = 16 << 20
_USABLE_FRACTION = 0.8
"""The rest is for errors of the estimate, and for what other threads allocate meanwhile."""
_released = threading.Condition()
_reserved_bytes: list[int] = []


def available_bytes(proc: Path = Path("/proc"), cgroups: Path = Path("/sys/fs/cgroup")) -> int:
    """The least of the machine's free memory, and of what control groups and resource limits leave to this process."""
    candidates = [sys.maxsize]
    with contextlib.suppress(OSError, KeyError):
        candidates.append(_read_numbers(proc / "meminfo")["MemAvailable"] << 10)
    with contextlib.suppress(OSError, KeyError):
        used_kib = _read_numbers(proc / "self/status")
        for kind, name in ((resource.RLIMIT_DATA, "VmData"), (resource.RLIMIT_AS, "VmSize")):
            if (limit := resource.getrlimit(kind)[0]) != resource.RLIM_INFINITY:
                candidates.append(limit - (used_kib[name] << 10))
    for root, group, controller in _list_cgroups(proc, cgroups):
        candidates += _iter_cgroup_room(root, group, controller)
    return max(0, min(candidates))


def read_limit_bytes(proc: Path = Path("/proc"), cgroups: Path = Path("/sys/fs/cgroup")) -> int:
    """The memory above which the kernel kills this process: that of its control groups or the machine. 0 if unknown."""
    limits = []
    with contextlib.suppress(OSError, KeyError):
        limits.append(_read_numbers(proc / "meminfo")["MemTotal"] << 10)
    for root, group, controller in _list_cgroups(proc, cgroups):
        for level in (group, *group.parents):
            with contextlib.suppress(OSError, ValueError):  # no file, or "max"
                limits.append(int((root / level / _CGROUP_FILES[controller][0]).read_text()))
    return min(limits, default=0)


def _list_cgroups(proc: Path, cgroups: Path) -> list[tuple[Path, Path, str]]:
    """The root folder, the path and the controller of each control group that limits this process's memory."""
    try:
        rows = [line.split(":", 2) for line in (proc / "self/cgroup").read_text(errors="replace").splitlines()]
    except OSError:
        return []
    return [(cgroups / name, Path(group.lstrip("/")), name) for _, name, group in rows if name in _CGROUP_FILES]


def limit_growth(max_bytes: int) -> None:
    """Let allocations fail once this process has grown by so much, or by most of the memory that is available now."""
    with contextlib.suppress(OSError, KeyError, ValueError):  # only Linux says what the process has
        used_bytes = _read_numbers(Path("/proc/self/status"))["VmData"] << 10
        limit = used_bytes + min(max_bytes, int(available_bytes() * _USABLE_FRACTION))
        resource.setrlimit(resource.RLIMIT_DATA, (limit, resource.getrlimit(resource.RLIMIT_DATA)[1]))


@contextlib.contextmanager
def reserve_memory(need_bytes: int, subject: str) -> Iterator[None]:
    """Context manager for decoding a large file. It waits while other threads hold the memory. Do not nest it.

    Raises:
        DataError: if the memory is not available. The message begins with `subject`.
    """
    if need_bytes <= _UNCHECKED_BYTES:
        yield
        return
    with _released:
        while need_bytes + sum(_reserved_bytes) > (usable := int(available_bytes() * _USABLE_FRACTION)):
            if not _reserved_bytes:
                raise DataError(
                    f"{subject} needs {data(need_bytes)} of memory, but {data(usable)} can be used: "
                    "scale it down, or allow more memory"
                )
            _released.wait()
        _reserved_bytes.append(need_bytes)
    try:
        yield
    finally:
        with _released:
            _reserved_bytes.remove(need_bytes)
            _released.notify_all()


def is_shortage(error: Exception) -> bool:
    """True if the error means that memory ran out. Python, the system and torch each report this in their own way."""
    if isinstance(error, OSError):
        return error.errno == errno.ENOMEM
    if isinstance(error, MemoryError) or is_gpu_shortage(error):
        return True
    return any(text in str(error) for text in _CPU_SHORTAGES)


def is_gpu_shortage(error: Exception) -> bool:
    """True if a GPU has no memory left, as torch or CUDA's own functions report it."""
    return isinstance(error, RuntimeError) and any(text in str(error) for text in _GPU_SHORTAGES)


def describe_memory_error(error: Exception, subject: str) -> str:
    """The message for a shortage in a process of a run, such as `the aggregator`."""
    memory = "GPU memory" if is_gpu_shortage(error) else "memory"
    if type(error) is MemoryError and str(error):  # an estimate, which names the settings
        return f"{subject} lacks memory: {error}"
    return f"{subject} ran out of {memory}: use {SMALLER_SETTINGS}, or more {memory}"


def _iter_cgroup_room(root: Path, group: Path, controller: str) -> Iterator[int]:
    """What a control group and those above it have left. The kernel frees cached files on demand."""
    limit_file, usage_file, prefix = _CGROUP_FILES[controller]
    for folder in (root / level for level in (group, *group.parents)):
        with contextlib.suppress(OSError, ValueError):  # no file, or "max"
            room = int((folder / limit_file).read_text()) - int((folder / usage_file).read_text())
            statistics = _read_numbers(folder / "memory.stat")
            yield room + sum(statistics.get(f"{prefix}{kind}_file", 0) for kind in ("active", "inactive"))


def _read_numbers(path: Path) -> dict[str, int]:
    lines = re.findall(r"^(\w+):?\s+(\d+)", path.read_text(errors="replace"), re.MULTILINE)
    return {name: int(number) for name, number in lines}
