"""Reads the class in a target: a number, a column, a whole floating-point number, a one-hot vector, or a text."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any, TypeAlias

import numpy as np
import torch
from torch import Tensor

from neurofed.errors import ExampleError
from workloads.data.private.class_names import normalize_name
from workloads.data.torch_datasets import is_class, stack_targets

Label: TypeAlias = int | str
"""The number or the name of a class."""


def read_label(target: Any) -> Label | None:
    """The class of one example's target. None if it is something else, such as a measurement or several labels."""
    values = np.asarray(target)
    if values.size == 1:
        value = values.item()
        if isinstance(value, str):
            return normalize_name(value.strip())
        return int(value) if float(value).is_integer() else None
    is_one_hot = values.size == max(values.shape) and np.count_nonzero(values) == 1 and values.max() == 1
    return int(values.argmax()) if is_one_hot else None


def to_class_numbers(targets: Tensor) -> Tensor:
    """The classes (B,) of a batch whose targets are numbers, columns or one-hot vectors."""
    rows = targets.reshape(len(targets), -1)
    return rows[:, 0].long() if rows.shape[1] == 1 else rows.argmax(1)


def fill_with_class(targets: Tensor, number: int) -> Tensor:
    """Targets of the same form that all have one class."""
    width = targets[0].numel()
    if width == 1:
        return torch.full_like(targets, number)
    return (torch.arange(width) == number).to(targets.dtype).repeat(len(targets)).reshape(targets.shape)


@dataclass(frozen=True)
class TargetReader:
    """Makes the targets of a batch.

    Attributes:
        names: the classes that a text may name, in the order of the outputs.
        as_numbers: whether all forms of a label become class numbers. Otherwise only texts do.
    """

    names: tuple[str, ...] = ()
    as_numbers: bool = False

    @cached_property
    def _numbers(self) -> dict[str, int]:
        return {name: number for number, name in enumerate(self.names)}

    def find_number(self, label: Label | None, evidence: str = "") -> int:
        """The number of a class. Raises `ExampleError` with this `evidence` for no label, or an unknown text."""
        if label is None:
            raise ExampleError(
                "a target is no class label: give each example a whole number, a one-hot vector or a name; other "
                "targets need loss=, and examples of them as test=",
                evidence,
            )
        if not isinstance(label, str):
            return label
        if label not in self._numbers:
            raise ExampleError("a label is a text that classes= does not list: add it there, or correct it", evidence)
        return self._numbers[label]

    def stack(self, targets: Sequence[Any]) -> Tensor:
        """The targets (B, ...) of some examples."""
        return stack_targets([self._convert(target) for target in targets])

    def _convert(self, target: Any) -> Any:
        if is_class(target) or not (self.as_numbers or np.asarray(target).dtype.kind == "U"):
            return target
        return self.find_number(read_label(target), f"got {target!s:.60}")
