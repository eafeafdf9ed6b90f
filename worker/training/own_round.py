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
        self._examples = 0
        self._numbers: dict[str, float] = {}

    def run(self) -> OwnResult:
        """Call the function."""
        assert self.training.own_round is not None
        with self._counting:
            self._begin_step(0, 1, 0)  # the function may run the model before it takes a batch
            result = self.training.own_round(self)
            self._end_step()
        return result

    def count(self, batches: Iterable[Batch]) -> Iterator[Batch]:
        """See `RoundHost`."""
        for fresh in batches:
            if fresh.size:
                self._end_step()
                batch = self.mix(fresh)
                self._begin_step(fresh.size, batch.size, count_time_steps(self.group, batch))
                yield batch

    def log(self, numbers: Mapping[str, float]) -> None:
        """See `RoundHost`. A step with a loss counts as training, also if no optimizer has shown that."""
        assert self._work is not None
        self._numbers.update(numbers)
        self._work.has_trained |= metrics.LOSS in numbers and self._examples > 0

    def _begin_step(self, examples: int, batch_size: int, time_steps: int) -> None:
        counting = self.group.count_own_work(self.training.optimizer, batch_size, time_steps)
        self._work = self._counting.enter_context(counting)
        self._examples = examples
        self._numbers = {}

    def _end_step(self) -> None:
        assert self._work is not None
        self._counting.close()
        work, numbers = self._work, self._numbers
        trace = work.trace if self._examples or (work.trace is not None and work.trace.layers) else None
        if self._examples or numbers or trace is not None:
            loss = numbers.get(metrics.LOSS, math.nan)
            outputs = torch.empty(self._examples, 0)
            self.on_step(
                Step(loss, outputs, trace, work.has_trained, last_trace=trace, metrics=numbers), self._examples
            )
