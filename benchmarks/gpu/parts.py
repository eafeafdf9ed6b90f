"""What a part of the benchmark gets and gives, and how it measures time on a GPU."""

from __future__ import annotations

import fcntl
import statistics
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

import torch

from benchmarks.support.snn import timing
from neuro_engine.device import make_deterministic


class PartResult(NamedTuple):
    """The results of a part."""

    rows: list[dict[str, Any]]
    musts: list[dict[str, Any]]


@dataclass(frozen=True)
class Bench:
    """Where a part runs.

    Attributes:
        device: computes.
        work: a folder of the part's own.
        quick: True to check only that the part works.
        lock: an open file on which all parts that run at the same time have a shared lock.
    """

    device: torch.device
    work: Path
    quick: bool
    lock: int | None = None

    @contextmanager
    def alone(self) -> Iterator[None]:
        """Context manager: no other part works meanwhile. Whatever is timed runs in it."""
        if self.lock is None:
            yield
            return
        fcntl.flock(self.lock, fcntl.LOCK_UN)  # two parts would wait for each other
        fcntl.flock(self.lock, fcntl.LOCK_EX)
        try:
            yield
        finally:
            fcntl.flock(self.lock, fcntl.LOCK_UN)


def time_call(work: Callable[[], object], times: int, device: torch.device) -> float:
    """Wall time of one call, from several in a row. The host waits for the GPU before the first and after the last."""
    wait(device)
    begun_s = time.perf_counter()
    for _ in range(times):
        work()
    wait(device)
    return (time.perf_counter() - begun_s) / times


def wait(device: torch.device) -> None:
    """Wait until a GPU has done everything that it was given."""
    if device.type == "cuda":
        torch.cuda.synchronize(device)


def set_up_torch(contestant: str) -> None:
    """Ours are deterministic. A peer's user would let cuDNN choose the fastest algorithms, and round to TF32."""
    make_deterministic()
    if not contestant.startswith("NeuroFed"):
        torch.use_deterministic_algorithms(False)
        torch.backends.cudnn.benchmark = True
        torch.backends.cuda.matmul.fp32_precision = "tf32"
        torch.backends.cudnn.conv.fp32_precision = "tf32"  # type: ignore[attr-defined]


def time_in_turns(steps: Mapping[str, Callable[[], object]], bench: Bench, times: int = 8) -> dict[str, list[float]]:
    """The seconds of each contestant's step in each turn. The first turn compiles and captures, and does not count."""

    def take_turn() -> dict[str, float]:
        spent_s = {}
        for name, step in steps.items():
            set_up_torch(name)
            spent_s[name] = time_call(step, times, bench.device)
        return spent_s

    take_turn()
    with bench.alone():
        turns = [take_turn() for _ in range(2 if bench.quick else 7)]
    return {name: [turn[name] for turn in turns] for name in steps}


def list_quartiles_ms(turns_s: list[float]) -> dict[str, float]:
    """The figures of a row."""
    names = "lower_quartile_ms", "median_ms", "upper_quartile_ms"
    return {name: 1e3 * value for name, value in zip(names, timing.quartiles(turns_s), strict=True)}


def find_ratio(slower_s: list[float] | None, faster_s: list[float]) -> float | None:
    """The median ratio over the turns, or None for a contestant that is not installed."""
    return statistics.median(s / f for s, f in zip(slower_s, faster_s, strict=True)) if slower_s else None


def profile_step(step: Callable[[], object], device: torch.device) -> dict[str, Any]:
    """The kernels that a step starts on a GPU: their number and time, and those that take longest."""
    if device.type != "cuda":
        return {}
    set_up_torch("NeuroFed")
    with torch.profiler.profile(activities=[torch.profiler.ProfilerActivity.CUDA], acc_events=True) as profile:
        time_call(step, 1, device)
    kernels = [one for one in profile.key_averages() if one.device_type.name == "CUDA"]
    kernels.sort(key=lambda one: -one.self_device_time_total)
    return {
        "kernels": sum(one.count for one in kernels),
        "kernels_ms": sum(one.self_device_time_total for one in kernels) / 1e3,
        "longest_kernels": [
            f"{one.self_device_time_total:.0f} us in {one.count}: {one.key[:90]}" for one in kernels[:8]
        ],
    }
