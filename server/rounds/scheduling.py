"""Divides the work of a round: assigns partitions of the data, and gives workers with slow chips fewer training steps.

The speed is that of the emulated chip: the modelled time that a worker reported with its last update. It does not
depend on a real clock. So a resumed or repeated run assigns the same number of steps.
"""

from __future__ import annotations

import math
import statistics
from collections.abc import Iterable, Mapping

from neurofed import metrics


class FixedPartitions:
    """Assigns the partitions of a workload's data set.

    A worker keeps its partition while it is connected at the start of each round. If all partitions are taken, a new
    worker is in standby. It gets the partition of a worker that is away, which is in standby when it returns.

    The result depends only on the connected workers and the previous assignment.

    Args:
        count: the number of partitions.

    Attributes:
        by_worker: the partition of each worker, by name. A resumed run restores it from its checkpoint.
    """

    def __init__(self, count: int) -> None:
        self.count = count
        self.by_worker: dict[str, int] = {}

    def assign(self, connected: Iterable[str]) -> dict[str, int]:
        """Assign partitions to the connected workers.

        Args:
            connected: the unique names of the connected workers, without those in quarantine.

        Returns:
            The partition of each worker, by name. Workers in standby are not included.
        """
        connected = dict.fromkeys(sorted(connected))  # a dictionary, because look-ups in a list of thousands are slow
        free = sorted(set(range(self.count)) - set(self.by_worker.values()))
        abandoned = sorted((partition, name) for name, partition in self.by_worker.items() if name not in connected)
        for newcomer in [name for name in connected if name not in self.by_worker]:
            if free:
                self.by_worker[newcomer] = free.pop(0)
            elif abandoned:
                partition, absent = abandoned.pop(0)
                del self.by_worker[absent]
                self.by_worker[newcomer] = partition
        return {name: self.by_worker[name] for name in connected if name in self.by_worker}


class GrowingPartitions:
    """Numbers the workers of a run on private data. Any number of workers can join, and each keeps its number.

    Attributes:
        by_worker: the number of each worker, by name. A resumed run restores it from its checkpoint.
    """

    def __init__(self) -> None:
        self.by_worker: dict[str, int] = {}

    @property
    def count(self) -> int:
        """The number of workers that have ever joined the run."""
        return len(self.by_worker)

    def assign(self, connected: Iterable[str]) -> dict[str, int]:
        """The number of each connected worker, by name. New workers get the next free numbers.

        Args:
            connected: the unique names of the connected workers, without those in quarantine.
        """
        return {name: self.by_worker.setdefault(name, len(self.by_worker)) for name in sorted(connected)}


class StepTimeScaler:
    """Compares the workers' times for one training step.

    Attributes:
        step_s: the modelled time of a training step, by worker name. A resumed run restores it from its checkpoint.
    """

    def __init__(self) -> None:
        self.step_s: dict[str, float] = {}

    def record_time(self, worker: str, worker_metrics: Mapping[str, float | int]) -> None:
        """Record the speed that a worker has reported with its update. Invalid numbers are ignored."""
        chip_s = metrics.subtract_backbone(worker_metrics).get(metrics.CHIP_S)
        steps = worker_metrics.get(metrics.STEPS)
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
        chip_s = metrics.subtract_backbone(worker_metrics).get(metrics.CHIP_S)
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
