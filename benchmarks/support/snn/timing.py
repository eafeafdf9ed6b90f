"""Measures the steps of all contestants in turn, so that other programs on the machine affect all of them equally."""

from __future__ import annotations

import gc
import statistics
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

import torch

WARM_UP_STEPS = 2


@dataclass(frozen=True, slots=True)
class Timing:
    """Seconds per step, one mean for each round.

    Attributes:
        cpu_s: CPU time of all threads together.
        wall_s: wall time.
    """

    cpu_s: list[float] = field(default_factory=list)
    wall_s: list[float] = field(default_factory=list)

    def row(self) -> dict[str, float]:
        """Medians, and quartiles of the CPU time."""
        low, _, high = quartiles(self.cpu_s)
        return {
            "cpu_ms": 1e3 * statistics.median(self.cpu_s),
            "cpu_ms_lower_quartile": 1e3 * low,
            "cpu_ms_upper_quartile": 1e3 * high,
            "wall_ms": 1e3 * statistics.median(self.wall_s),
        }


def quartiles(values: Sequence[float]) -> list[float]:
    """Lower quartile, median and upper quartile. For a single value, this value."""
    return statistics.quantiles(values, n=4, method="inclusive") if len(values) > 1 else [values[0]] * 3


def ratio(slower: Timing, faster: Timing) -> float:
    """How many times `faster` is faster: the median over the rounds of the ratio of CPU times."""
    return statistics.median(s / f for s, f in zip(slower.cpu_s, faster.cpu_s, strict=True))


def ratio_quartiles(slower: Timing, faster: Timing) -> list[float]:
    """Quartiles, over the rounds, of the ratio of CPU times."""
    return [round(q, 3) for q in quartiles([s / f for s, f in zip(slower.cpu_s, faster.cpu_s, strict=True)])]


def time_in_turns(calls: Mapping[str, Callable[[], object]], *, rounds: int, passes: int) -> dict[str, Timing]:
    """Measure the steps of all contestants in turn.

    Args:
        calls: a step of each contestant, by name. The first steps are not measured.
        rounds: number of measurements.
        passes: number of steps that a contestant makes in each round, because the CPU clock may not be precise.
    """
    for call in calls.values():
        for _ in range(WARM_UP_STEPS):
            call()
    gc.collect()
    gc.freeze()  # as in a worker: libraries and models are not searched for garbage again and again
    timings = {name: Timing() for name in calls}
    for _ in range(rounds):
        spent = dict.fromkeys(calls, (0.0, 0.0))
        for _ in range(passes):
            for name, call in calls.items():
                cpu_s, wall_s = time.process_time(), time.perf_counter()
                call()
                spent_cpu_s, spent_wall_s = spent[name]
                spent[name] = (spent_cpu_s + time.process_time() - cpu_s, spent_wall_s + time.perf_counter() - wall_s)
        for name, (cpu_s, wall_s) in spent.items():
            timings[name].cpu_s.append(cpu_s / passes)
            timings[name].wall_s.append(wall_s / passes)
    return timings


def measure_peak() -> float:
    """Multiply-adds in a CPU second: those of the fastest of some large matrix products in float32."""
    side = 768
    a, b, out = (torch.rand(side, side) for _ in range(3))
    (timed,) = time_in_turns({"product": lambda: torch.mm(a, b, out=out)}, rounds=5, passes=1).values()
    return side**3 / min(timed.cpu_s)
