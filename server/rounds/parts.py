"""Assigns parts of the training data to workers."""

from __future__ import annotations

from collections.abc import Iterable


class FixedPartitions:
    """Assigns the parts of a workload's data set.

    A worker keeps its part while it is connected at the start of each round. If all parts are taken, a new worker is in
    standby. If a worker is away, a worker in standby gets its part. When the first worker returns, it is in standby.

    The result depends only on the connected workers and the previous assignment.

    Args:
        count: the number of parts.

    Attributes:
        by_worker: the part of each worker, by name. A resumed run restores it from its checkpoint.
    """

    def __init__(self, count: int) -> None:
        self.count = count
        self.by_worker: dict[str, int] = {}

    def assign(self, connected: Iterable[str]) -> dict[str, int]:
        """Assign parts to the connected workers.

        Args:
            connected: the unique names of the connected workers, without those in quarantine.

        Returns:
            The part of each worker, by name. Workers in standby are not included.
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
