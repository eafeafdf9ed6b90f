"""Limits a worker's memory. If a task needs more, only the task fails. Without a limit, the kernel kills the worker."""

from __future__ import annotations

import resource
from dataclasses import dataclass
from pathlib import Path

from neurofed.errors import ConfigError, UnfitError
from neurofed.system.memory import SMALLER_SETTINGS, is_gpu_shortage, is_shortage
from neurofed.transport import heap
from worker.link.jobs import Execute, RunningTask, TaskReply

_MIB = 1 << 20
_SPARE_BYTES = 8 * _MIB
_LARGEST_BYTES = 32 * _MIB
"""The largest threshold that glibc chooses by itself."""
_MIN_FREE_MIB = 128
"""A limit must exceed the memory of an idle worker by at least this. The smallest task needed about 200 MiB."""
_GROWTH_BYTES = 64 * _MIB


@dataclass(slots=True)
class _Heap:
    """`usual_bytes` is the resident memory after the first training since the last trim; 0 before it."""

    is_of_worker: bool = False
    usual_bytes: int = 0


_heap = _Heap()


def set_limit(limit_mib: int, status: Path = Path("/proc/self/status")) -> None:
    """Limit the data of this process (RLIMIT_DATA of setrlimit(2)).

    The limit does not include files that are mapped into memory, such as libraries (about 60 MiB resident, measured).

    Args:
        limit_mib: the limit, in MiB.
        status: Linux's file with the memory use of this process.

    Raises:
        ConfigError: if the limit is too small for any task, or the system is not Linux.
    """
    if not status.exists():
        raise ConfigError(f"--memory-limit-mib needs Linux's {status}; remove the option")
    used_mib = int(status.read_text().partition("VmData:")[2].split()[0]) // 1024
    if limit_mib < used_mib + _MIN_FREE_MIB:
        raise ConfigError(
            f"--memory-limit-mib: expected at least {used_mib + _MIN_FREE_MIB}, got {limit_mib}: "
            f"an idle worker holds {used_mib} MiB of data, and training needs more"
        )
    _, hard = resource.getrlimit(resource.RLIMIT_DATA)
    limit = limit_mib * _MIB
    resource.setrlimit(resource.RLIMIT_DATA, (limit if hard == resource.RLIM_INFINITY else min(limit, hard), hard))


def require_cpu(device: str) -> None:
    """Raise an error for a memory limit on a worker that trains on a GPU.

    CUDA reserves memory in the process for everything that the GPU can address. A limit on the process's data can
    count these reservations, so it would have to be larger than the machine's memory.

    Raises:
        ConfigError: if `device` is not the CPU.
    """
    if device != "cpu":
        raise ConfigError(
            f"--memory-limit-mib needs --device cpu, not {device}: CUDA reserves more memory than it uses, so this "
            "limit does not fit. Limit the memory of the service (MemoryMax) or of the container (mem_limit)"
        )


def explain_shortages(execute: Execute, limit_mib: int | None) -> Execute:
    """Wrap `execute`: if it runs out of memory, it raises `UnfitError` with advice."""

    def execute_or_explain(running: RunningTask) -> TaskReply:
        try:
            return execute(running)
        except (MemoryError, OSError, RuntimeError) as error:
            if not is_shortage(error):
                raise
            if is_gpu_shortage(error):
                room = "the GPU's memory"
                remedy = "fewer workers on this GPU"
            elif limit_mib:
                room = f"{limit_mib} MiB"
                remedy = "a larger --memory-limit-mib"
            else:
                room = "memory"
                remedy = "more memory for the worker"
            estimate = str(error) if type(error) is MemoryError else ""  # that of `Trainer` names the settings
            advice = estimate or f"use {SMALLER_SETTINGS}, or {remedy}"
            raise UnfitError(f"the task does not fit into {room}; {advice}") from error

    return execute_or_explain


def reuse_heap() -> None:
    """Keep freed memory for the next chunk or training step, until `trim_heap`.

    All threads share one heap. Otherwise training, predictions and transfers would each keep their own peak.
    """
    heap.retain_freed_memory(_LARGEST_BYTES, 2 * _LARGEST_BYTES, heaps=1)
    _heap.is_of_worker = True


def trim_heap() -> None:
    """Return the free memory of the heap to the system, except a little that the next chunks need.

    The C library does not do this by itself. Small arrays that live for a whole round lie between the buffers of the
    steps, so the heap becomes fragmented, and the buffers of the next round do not fit into the gaps. Without this
    function a worker grew from 360 MiB to 1.5 GiB in 45 rounds.
    """
    heap.release_free_memory(_SPARE_BYTES)
    _heap.usual_bytes = 0


def trim_heap_after_training() -> None:
    """Trim a worker's heap, which now waits. A simulation trims only a heap that has grown.

    Its next client needs the same memory at once, and new pages would add a fifth to a round of a small network.
    """
    resident_bytes = 0 if _heap.is_of_worker else _read_resident_bytes()
    _heap.usual_bytes = _heap.usual_bytes or resident_bytes
    if not resident_bytes or resident_bytes > _heap.usual_bytes + _GROWTH_BYTES:
        trim_heap()


def _read_resident_bytes() -> int:
    """0 if the system does not report it."""
    try:
        return int(Path("/proc/self/statm").read_bytes().split()[1]) * resource.getpagesize()
    except (OSError, ValueError, IndexError):
        return 0
