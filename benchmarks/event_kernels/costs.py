"""Cost of having native kernels: compile time, load time and disk space."""

from __future__ import annotations

import resource
import subprocess
import sys
from pathlib import Path
from typing import Any

from neuro_engine.kernels import build

_LOAD_NATIVE = """
import time
import torch, neuro_engine.neuron
began = time.process_time()
from neuro_engine.kernels import buffers, native
native.pack(torch.zeros(1, 1))
print(time.process_time() - began)
"""


def measure_build(level: str, folder: Path) -> dict[str, Any]:
    """Measure compile time, load time and disk space."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    library = build.compile_library(folder / "c", level)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return {
        "cost": f"c {level}",
        "compile_cpu_s": after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime,
        "load_cpu_s": float(_read_output(sys.executable, "-c", _LOAD_NATIVE)),
        "bytes": library.stat().st_size,
        "compiler": _read_output(build.compiler() or "", "--version").partition("\n")[0],
    }


def _read_output(*command: str) -> str:
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout
