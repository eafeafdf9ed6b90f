"""Lets the meter count a sample of a round's steps, because it doubles the time of a step that it watches.

The firing rate drifts within a round, so the counted steps are in the middle of their part of the round. Nothing is
remembered for the next round, so a repeated task reports the same cost.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from typing import Final, NamedTuple

import torch

from neuro_engine.core_group import CoreGroup, Step
from neuro_engine.interop.arguments import Inputs, to_arguments
from neuro_engine.interop.module_copy import find_tensors
from neuro_engine.trace import Trace

LEAST_STEPS: Final = 8
"""In a shorter round, a network that falls silent changes its cost too much from step to step."""
_STEPS_PER_COUNT: Final = 32


class _Skipped(NamedTuple):
    position: int
    attempts: int


class StepSample:
    """The steps of one round. A batch of another shape than the first is counted, and stands only for itself.

    Args:
        group: does the steps.
        steps: their number.
        has_fixed_work: whether steps on one shape do the same operations. If not, each is counted.
    """

    def __init__(self, group: CoreGroup, steps: int, has_fixed_work: bool) -> None:
        self._group = group
        self._is_sampled = has_fixed_work and steps >= LEAST_STEPS and group.tracing
        self._part_steps = steps / max(1, round(steps / _STEPS_PER_COUNT))
        self._position = -1
        self._shape: Hashable = None
        self._operations: set[int] = set()
        self._skipped: list[_Skipped] = []
        self._counted: dict[int, Trace] = {}
        self._of_other_shapes: dict[int, Trace] = {}

    def run(self, train: Callable[[], Step], inputs: Inputs) -> Step:
        """Do a step. Its trace is None if it was not counted."""
        if not self._is_sampled:
            return train()
        self._position += 1
        shape = tuple(x.shape for x in find_tensors(to_arguments(inputs).values))
        self._shape = self._shape or shape
        # Python code can vary the work without reading a tensor. That shows in the number of autograd's nodes
        if shape == self._shape and len(self._operations) <= 1 and not self._is_count_due():
            return self._run_uncounted(train)
        step = train()
        assert step.last_trace is not None
        (self._counted if shape == self._shape else self._of_other_shapes)[self._position] = step.last_trace
        return step

    def _is_count_due(self) -> bool:
        return self._position >= (len(self._counted) + 0.5) * self._part_steps

    def _run_uncounted(self, train: Callable[[], Step]) -> Step:
        nodes = torch._C._autograd._get_sequence_nr()
        self._group.tracing = False
        try:
            step = train()
        finally:
            self._group.tracing = True
        attempts = 1 + step.repeats
        self._operations.add((torch._C._autograd._get_sequence_nr() - nodes) // attempts)
        self._skipped.append(_Skipped(self._position, attempts))
        return step

    def add_estimates(self, total: Trace) -> int:
        """Give each step that was not counted the counts of the nearest one that was. Returns their number."""
        counted = self._counted or self._of_other_shapes
        for position, attempts in self._skipped:
            _, nearest = min((abs(other - position), other) for other in counted)
            for _ in range(attempts):
                total += counted[nearest]
        return len(self._skipped)
