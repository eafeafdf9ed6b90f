"""Keeps a run's setting `class_sizes` equal to the totals of its head refit, so that training does not undo the head.

Workers balance their loss by that setting, and the run compares its models by the balanced accuracy. A run without a
head refit before training has only the sizes that the user states.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

import numpy as np

from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import RunNoted
from server.own_data import find_class_sizes_key, may_set_class_sizes
from workloads.class_sizes import EVEN, describe_sizes, format_class_sizes, parse_class_sizes
from workloads.task import AnyTask

_STALE_FACTOR: Final = 1.5
"""A smaller change of a size leaves the setting as it is, because each change makes the workers prepare their task."""


@dataclass(frozen=True, slots=True)
class ClassBalance:
    """Changes the setting in the run's options and in its log.

    Attributes:
        run: the options of the run.
        task: what is trained.
        emit: writes to the log.
        renew_config: puts the changed options into the workers' tasks.
    """

    run: RunSpec
    task: AnyTask
    emit: Callable[[RunNoted], object]
    renew_config: Callable[[], None]

    @property
    def _setting(self) -> str:
        return self.run.settings.get(find_class_sizes_key(self.run), "")

    def start(self) -> None:
        """Before round 0: tell the user of the sizes that the run has."""
        from workloads.dataset_task import ClassificationTask  # it imports torch

        task = self.task
        if not isinstance(task, ClassificationTask) or not task.has_adjustable_loss:
            return
        if sizes := parse_class_sizes(self._setting):
            self.emit(RunNoted(text=_describe(task.classes, sizes)))

    def follow(self, counts: Sequence[int]) -> None:
        """Take the numbers of examples of all workers, in the order of the classes."""
        setting = format_class_sizes(counts)
        sizes = parse_class_sizes(setting)
        if _are_similar(sizes, parse_class_sizes(self._setting)) or not may_set_class_sizes(self.run):
            return
        changed = {find_class_sizes_key(self.run): setting}
        self.run.settings.update(changed)
        self.renew_config()
        self.emit(RunNoted(text=_describe(self.task.classes, sizes), settings=changed))


def _are_similar(new: Sequence[float], old: Sequence[float]) -> bool:
    if not new or len(new) != len(old):
        return not new and not old
    changes = np.divide(new, old) * max(old)
    return bool(changes.max() < _STALE_FACTOR and changes.min() > 1 / _STALE_FACTOR)


def _describe(classes: Sequence[str], sizes: Sequence[float]) -> str:
    if not sizes:
        return "the classes are nearly even, so the run does not balance them"
    return (
        f"{describe_sizes(classes, sizes)}, so the run balances the classes and ranks models by their balanced "
        f"accuracy: --set workload.class_sizes={EVEN} turns that off"
    )
