"""Gives workers with slow chips fewer training steps, so that fast workers do not wait for them.

The speed is that of the emulated chip: the modelled time that a worker reported with its last update. It does not
depend on a real clock. So a resumed or repeated run assigns the same number of steps.
"""

from __future__ import annotations

import math
import statistics
from collections.abc import Iterable, Mapping

from neurofed import metrics


class StepTimeScaler:
    """Compares the workers' times for one training step.

    Attributes:
        step_s: the modelled time of a training step, by worker name. A resumed run restores it from its checkpoint.
    """

    def __init__(self) -> None:
        self.step_s: dict[str, float] = {}

    def record_time(self, worker: str, worker_metrics: Mapping[str, float | int]) -> None:
        """Record the speed that a worker has reported with its update. Invalid numbers are ignored."""
        chip_s, steps = worker_metrics.get(metrics.CHIP_S), worker_metrics.get(metrics.STEPS)
        if isinstance(chip_s, int | float) and isinstance(steps, int) and chip_s > 0 and steps > 0:
            step_s = chip_s / steps
            if 0 < step_s < math.inf:
                self.step_s[worker] = step_s

    def compute_fractions(self, workers: Iterable[str]) -> dict[str, float]:
        """The fraction of its steps that each worker does. It is 1 for the fastest, and 0.5 for a chip half as fast.

        It is also 1 for a worker whose speed is not known yet.
        """
        workers = list(workers)
        fastest_s = min((self.step_s[name] for name in workers if name in self.step_s), default=0.0)
        return {name: fastest_s / self.step_s[name] if name in self.step_s else 1.0 for name in workers}


class EpochTimeScaler(StepTimeScaler):
    """Compares the workers' times for a whole pass over their private data, which differs in size.

    No worker trains longer than the median worker needs for a pass. Here, `step_s` has the time of a whole pass. If the
    worker did only a fraction of it, the time is extrapolated.
    """

    def __init__(self) -> None:
        super().__init__()
        self._fractions: dict[str, float] = {}

    def record_time(self, worker: str, worker_metrics: Mapping[str, float | int]) -> None:
        """Record the time that a worker has reported with its update. Invalid numbers are ignored."""
        chip_s = worker_metrics.get(metrics.CHIP_S)
        if isinstance(chip_s, int | float) and 0 < chip_s < math.inf:
            self.step_s[worker] = chip_s / self._fractions.get(worker, 1.0)

    def compute_fractions(self, workers: Iterable[str]) -> dict[str, float]:
        """The fraction of its steps that each worker does. It is 1 for a worker whose time is not known yet."""
        workers = list(workers)
        known = [self.step_s[name] for name in workers if name in self.step_s]
        limit_s = statistics.median(known) if known else math.inf
        self._fractions = {
            name: min(1.0, limit_s / self.step_s[name]) if name in self.step_s else 1.0 for name in workers
        }
        return dict(self._fractions)
