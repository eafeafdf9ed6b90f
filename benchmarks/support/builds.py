"""Runs a measurement with each build of the kernels, and limits the peers to the same instructions."""

from __future__ import annotations

import multiprocessing
import os
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from typing import TypeVar
from unittest.mock import patch

from neuro_engine.kernels import build
from neuro_engine.threads import use_threads
from worker.memory import reuse_heap

AVX512, AVX2 = "AVX-512", "AVX2"
BUILDS = {"x86-64-v4": AVX512, "x86-64-v3": AVX2, build.ARM: "NEON"}
_LIMITED_TO_AVX2 = {"ATEN_CPU_CAPABILITY": "avx2", "ONEDNN_MAX_CPU_ISA": "AVX2", "MKL_ENABLE_INSTRUCTIONS": "AVX2"}
T = TypeVar("T")


def list_levels() -> list[str]:
    """The builds of the kernels that this processor runs, best first."""
    best = build.level()
    if best is None:
        raise SystemExit("there are no kernels for this processor")
    levels = list(build.LEVELS)
    return levels[levels.index(best) :] if best in levels else [best]


def run_with_build(level: str, measure: Callable[[], T]) -> T:
    """Torch chooses its instructions and how its threads wait when it loads, so each build gets a process."""
    variables = {"OMP_WAIT_POLICY": "passive", **(_LIMITED_TO_AVX2 if BUILDS[level] == AVX2 else {})}
    with patch.dict(os.environ, variables), ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        return pool.submit(_run_in_child, level, measure).result()


def _run_in_child(level: str, measure: Callable[[], T]) -> T:
    with patch.object(build, "level", return_value=level):
        if not (origin := build.find()[1]).startswith(level):
            raise RuntimeError(f"expected the kernels for {level}, got: {origin}")
    use_threads(1)
    reuse_heap()  # as in a worker, and for all contestants
    return measure()
