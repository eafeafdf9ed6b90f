"""The number of CPU cores that this process may use, and a worker's share of them."""

from __future__ import annotations

import contextlib
import os

_MAX_DEFAULT_THREADS = 8
"""A layer's work is rarely cut into more parts."""


def count_cores() -> int:
    """The cores that the process is allowed on, and that the CPU quota of its container keeps busy."""
    import joblib  # here, because it imports NumPy, which most commands do not need

    return int(joblib.cpu_count())


def choose_threads(*, workers: int = 1, has_camera: bool = False) -> int:
    """The default threads of each of so many workers on this machine. A camera keeps one core for its decoding."""
    threads = min((count_cores() - has_camera) // workers, _MAX_DEFAULT_THREADS)
    with contextlib.suppress(KeyError, ValueError):
        threads = min(threads, int(os.environ["OMP_NUM_THREADS"]))
    return max(1, threads)


def count_default_processes(per_round: int, cores: int, gpus: int) -> int:
    """The processes of a simulation: one for each GPU or else core, but at most one for each client in a round."""
    return max(1, min(gpus or cores, per_round))
