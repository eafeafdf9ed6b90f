"""Counts the round of a function that has its own loop over the batches, such as a user's `train`."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack
from dataclasses import dataclass

import torch

from neuro_engine.core_group import CoreGroup, OwnWork, Step
from neuro_engine.interop.adapted_module import OwnForwardNetwork
from neurofed import metrics
from neurofed.transport.tensors import Array
from workloads.base import Batch
from workloads.task import LocalTraining
from workloads.task.round import OwnResult


def count_time_steps(group: CoreGroup, batch: Batch) -> int:
    """The time steps of a batch, to declare them to the meter; 0 if they are not known."""
    network = group.network
    return network.call.measure_batch(batch.inputs)[1] if isinstance(network, OwnForwardNetwork) else 0


@dataclass(eq=False)
class OwnRoundHost:
    """A `workloads.task.round.RoundHost`. A step lasts until the function takes the next batch, or returns.

    Attributes:
        group: counts the passes and updates.
        training: has the function.
        on_step: gets each finished step and its number of new examples. One without an update is not `applied`.
            Its `metrics` have all that was logged, also the loss.
        client: the worker's number.
        state: what the function has left in the worker's last accepted round.
        mix: changes each batch, as a replay memory does.
        examples: the most examples that one loop of the function has taken.
    """

    group: CoreGroup
    training: LocalTraining
    on_step: Callable[[Step, int], object]
    client: int
    state: Mapping[str, Array]
    mix: Callable[[Batch], Batch] = lambda batch: batch

    def __post_init__(self) -> None:
        self._counting = ExitStack()
        self._work: OwnWork | None = None
        self.examples = 0
        self._step_examples = 0
        self._numbers: dict[str, float] = {}

    def run(self) -> OwnResult:
        """Call the function."""
        assert self.training.own_round is not None
        with self._counting:
            self._begin_step()  # the function may run the model before its loop, and after it
            result = self.training.own_round(self)
            self._end_step()
        return result

    def count(self, batches: Iterable[Batch]) -> Iterator[Batch]:
        """See `RoundHost`. Nothing counts while a batch is read, because a transform may be a module."""
        examples = 0
        self._end_step()
        for fresh in batches:
            if fresh.size:
                examples += fresh.size
                self.examples = max(self.examples, examples)
                batch = self.mix(fresh)
                self._begin_step(fresh.size, batch.size, count_time_steps(self.group, batch))
                yield batch
                self._end_step()
        self._begin_step()

    def log(self, numbers: Mapping[str, float], *, has_trained: bool = False) -> None:
        """See `RoundHost`."""
        assert self._work is not None
        self._numbers.update(numbers)
        self._work.has_trained |= has_trained

    def _begin_step(self, examples: int = 0, batch_size: int = 1, time_steps: int = 0) -> None:
        counting = self.group.count_own_work(self.training.optimizer, batch_size, time_steps)
        self._work = self._counting.enter_context(counting)
        self._step_examples = examples
        self._numbers = {}

    def _end_step(self) -> None:
        assert self._work is not None
        self._counting.close()
        work, numbers, examples = self._work, self._numbers, self._step_examples
        has_worked = bool(examples or work.has_trained or (work.trace is not None and work.trace.layers))
        if has_worked or numbers:
            trace = work.trace if has_worked else None
            loss, outputs = numbers.get(metrics.LOSS, math.nan), torch.empty(examples, 0)
            self.on_step(Step(loss, outputs, trace, work.has_trained, last_trace=trace, metrics=numbers), examples)
