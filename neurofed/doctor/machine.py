"""Checks of this machine: Python, processor, memory, disk."""

from __future__ import annotations

import ctypes
import os
import platform
import shlex
import shutil
import signal
import struct
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from neurofed.doctor.finding import Finding, failure, ok, warning
from neurofed.storage.files import write_atomically
from neurofed.system.memory import read_limit_bytes
from neurofed.units import data

OLDEST_PYTHON = (3, 11)
MIN_MEMORY_BYTES = 400_000_000
"""Least free memory for a worker. Idle, with torch loaded, it uses 258 MiB (measured)."""
RECOMMENDED_MEMORY_BYTES = 1_000_000_000
MIN_DISK_BYTES = 100_000_000
RECOMMENDED_DISK_BYTES = 1_000_000_000
_TIMEOUT_S = 900.0
"""It finds a hang. On a slow board, the first import of torch may have to compile all its modules."""
_SUPPORTED_PROCESSORS = ("x86_64", "amd64", "aarch64", "arm64")
_GPU_DRIVERS = (Path("/dev/nvidiactl"), Path("/dev/nvhost-gpu"), Path("/dev/kfd"))
"""Files of the drivers for NVIDIA's cards, for Jetson boards, and for AMD's cards."""
_JETSON_RELEASE_FILE = Path("/etc/nv_tegra_release")
"""Exists on Jetson boards."""
"""Files with the memory limit, for control groups version 2 and 1."""


def check_python(version: tuple[int, ...] = sys.version_info[:3]) -> Finding:
    """Check the version of Python."""
    got = ".".join(map(str, version))
    if version < OLDEST_PYTHON:
        expected = ".".join(map(str, OLDEST_PYTHON))
        return failure("python", f"Python {got} is too old: install {expected} or newer")
    return ok("python", got)


def check_processor(machine: str | None = None, pointer_bytes: int = struct.calcsize("P")) -> Finding:
    """Check that torch supports the processor and the operating system."""
    machine = machine or platform.machine()
    if machine.lower() not in _SUPPORTED_PROCESSORS:
        kind = "32-bit ARM" if machine.lower().startswith("arm") else machine
        return failure(
            "processor",
            f"torch does not support {kind} ({machine}), only x86-64 and 64-bit ARM: if the processor has 64 bits, "
            "install a 64-bit system",
        )
    if pointer_bytes < 8:
        return failure(
            "processor",
            f"this is a 32-bit system on {machine}: install a 64-bit system, because torch needs it",
        )
    return ok("processor", machine)


def check_torch(program: str = "import torch; print(torch.__version__)") -> Finding:
    """Check that torch loads, in another process, because it kills the process if the processor is too old."""
    try:
        done = subprocess.run(
            [sys.executable, "-c", program], capture_output=True, text=True, timeout=_TIMEOUT_S, check=False
        )
    except subprocess.TimeoutExpired:
        return failure(
            "torch",
            f"torch did not load within {_TIMEOUT_S:g} s: the disk may be slow or damaged",
        )
    if done.returncode < 0:
        return failure(
            "torch",
            f"importing torch crashed with signal {-done.returncode}: this version of torch needs a newer processor: "
            "install an older version, from 2.9 on; on a Raspberry Pi 4, avoid 2.10",
        )
    if done.returncode:
        reason = _get_last_line(done.stderr)
        return failure(
            "torch",
            f"cannot import torch ({reason}): install it again, as deploy/edge/install.sh does",
        )
    return ok("torch", done.stdout.strip())


def check_training(program: Sequence[str] = ("-m", "worker.self_test")) -> Finding:
    """Train and predict one step, in another process. Only that shows what the system or the processor lacks."""
    command = [sys.executable, "-P", *program]
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=_TIMEOUT_S, check=False)
    except subprocess.TimeoutExpired:
        return failure("training", f"one step took more than {_TIMEOUT_S:g} s: close other programs")
    if done.returncode == -signal.SIGKILL:
        return failure("training", "a step was killed, probably because memory ran out: close other programs")
    if done.returncode < 0:
        reason = signal.strsignal(-done.returncode)
        return failure("training", f"a step crashed ({reason}): install another version of torch, from 2.9 on")
    if done.returncode:
        return failure(
            "training", f"a step failed ({_get_last_line(done.stderr)}): `{shlex.join(command)}` shows where"
        )
    return ok("training", done.stdout.strip())


def _get_last_line(output: str) -> str:
    return (output.strip().splitlines() or ["no message"])[-1]


def check_gpu(
    drivers: Sequence[Path] = _GPU_DRIVERS,
    program: Sequence[str] = ("-m", "neuro_engine.device"),
    jetson: Path = _JETSON_RELEASE_FILE,
) -> Finding:
    """Name the GPUs that `--device` can use, and start a kernel on each. That takes seconds, so it needs a driver."""
    if not any(driver.exists() for driver in drivers):
        return ok("gpu", "none")
    done = subprocess.run([sys.executable, "-P", *program], capture_output=True, text=True, check=False)
    if done.returncode:
        reason = _get_last_line(done.stderr)
        if jetson.exists():
            reason += (
                ". A Jetson board needs the torch of its JetPack, for Python 3.11 or newer: that of JetPack 6 is for "
                "Python 3.10, that of JetPack 7 for 3.12"
            )
        return ok("gpu", f"there is one, but torch cannot use it: {reason}")
    gpus = [line.partition("\t") for line in done.stdout.splitlines()]
    if slow := [f"{name} would train slowly, without its kernels: {problem}" for name, _, problem in gpus if problem]:
        return warning("gpu", "; ".join(slow))
    return ok("gpu", f"{', '.join(name for name, *_ in gpus)}: not used unless --device names it")


def check_kernels(library: Path | None, why: str) -> Finding:
    """Check that the compiled kernels exist and load.

    Args:
        library: the kernels; None if there are none.
        why: their origin, or why there are none.
    """
    slow = "training works without them, but is slower, and results differ in the last bits"
    if library is None:
        return warning("kernels", f"no compiled kernels ({why}): install gcc; {slow}")
    try:
        ctypes.CDLL(str(library))
    except OSError as error:
        return warning(
            "kernels",
            f"cannot load the kernels ({error}): install the missing library, such as libgomp1; {slow}",
        )
    return ok("kernels", why)


def check_memory(meminfo: Path = Path("/proc/meminfo"), groups: Path = Path("/sys/fs/cgroup")) -> Finding:
    """Check the free memory of the machine and the memory limit of this process."""
    try:
        lines = dict(line.split(":", 1) for line in meminfo.read_text().splitlines() if ":" in line)
        available = int(lines["MemAvailable"].split()[0]) * 1024
    except (OSError, KeyError, ValueError, IndexError):
        return warning(
            "memory", f"cannot read the free memory from {meminfo}: check it by hand, for example with `free`"
        )
    most = min(available, read_limit_bytes(meminfo.parent, groups) or available)
    got = f"{data(most)} {'as the limit' if most < available else 'free'}"
    if most < MIN_MEMORY_BYTES:
        return failure(
            "memory",
            f"only {got}, but a worker needs {data(MIN_MEMORY_BYTES)}: close other programs, or raise the limit",
        )
    if most < RECOMMENDED_MEMORY_BYTES:
        return warning(
            "memory",
            f"{got}, which is enough for small models: large ones need {data(RECOMMENDED_MEMORY_BYTES)} or more",
        )
    return ok("memory", got)


def check_disk(folder: Path, free_bytes: int | None = None) -> Finding:
    """Check that the worker can write its state to a folder.

    Args:
        folder: the folder; created if it does not exist.
        free_bytes: free space; None asks the disk.
    """
    try:
        folder.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=folder, prefix=".doctor") as temporary:
            write_atomically(Path(temporary) / "probe", b"\0" * 4096)
        free = shutil.disk_usage(folder).free if free_bytes is None else free_bytes
    except Exception as error:
        cause = error.__cause__ or error
        reason = cause.strerror if isinstance(cause, OSError) else str(cause)
        return failure(
            "disk",
            f"cannot write to {folder} as user {os.getuid()} ({reason}): change its owner, delete files, or choose "
            "another folder with --state-dir",
        )
    if free < MIN_DISK_BYTES:
        return failure(
            "disk", f"only {data(free)} free in {folder}, but a worker needs {data(MIN_DISK_BYTES)}: delete files"
        )
    if free < RECOMMENDED_DISK_BYTES:
        return warning("disk", f"{data(free)} free in {folder}: {data(RECOMMENDED_DISK_BYTES)} or more is recommended")
    return ok("disk", f"{data(free)} free in {folder}")
