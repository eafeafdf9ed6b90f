"""What a part of the benchmark gives, and how it measures time on a GPU."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any, NamedTuple

import torch


class PartResult(NamedTuple):
    """The results of a part."""

    rows: list[dict[str, Any]]
    musts: list[dict[str, Any]]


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
