"""What a task is told about a round, and what it returns for it."""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple, Protocol, TypeAlias

import numpy as np

if TYPE_CHECKING:
    from torch import Tensor
    from torch.optim import Optimizer

    from neurofed.transport.tensors import Array
    from workloads.base import Batch

Loss: TypeAlias = "Callable[[Tensor, Tensor], Tensor]"
"""The mean loss of a batch, from the model's outputs and the targets."""


@dataclass(frozen=True, slots=True)
class RoundContext:
    """One worker's training in one round.

    Attributes:
        seed: seed of the run.
        partition: the worker's partition, from 0.
        partitions: number of partitions of the training set.
        round_number: the round, from 1.
        epochs: number of epochs that the worker begins in this round.
    """

    seed: int
    partition: int = 0
    partitions: int = 1
    round_number: int = 1
    epochs: int = 1

    def rng(self, stream: int, epoch: int) -> np.random.Generator:
        """A random generator for one epoch. Each purpose has its own number `stream`."""
        return np.random.default_rng([self.seed, stream, self.partition, self.round_number, epoch])

    def torch_seed(self, stream: int) -> int:
        """A seed for a generator that serves the whole round, such as that of dropout."""
        key = [self.seed, stream, self.partition, self.round_number, self.epochs - 1]
        return int(np.random.SeedSequence(key).generate_state(1)[0])


def find_client(partition: int, workers: int) -> int:
    """The number of a partition's client, in a run that began with so many workers.

    The aggregator assigns partitions by name, so worker-10 comes before worker-2.
    """
    return _sort_as_names(workers)[partition] if partition < workers else partition


@functools.lru_cache(maxsize=4)
def _sort_as_names(count: int) -> list[int]:
    return sorted(range(count), key=str)


class RoundHost(Protocol):
    """What a worker offers to a function that owns its round."""

    @property
    def client(self) -> int:
        """The worker's number, see `find_client`."""

    @property
    def state(self) -> Mapping[str, Array]:
        """The `OwnResult.state` of its last accepted round; empty at first."""

    def count(self, batches: Iterable[Batch]) -> Iterator[Batch]:
        """The batches to train on. All passes and updates until the next one count as its step."""

    def log(self, numbers: Mapping[str, float], *, has_trained: bool = False) -> None:
        """Report numbers of the current step, such as `loss`. `has_trained` counts an update, also if none is seen."""


class OwnResult(NamedTuple):
    """The numbers of a whole round, and what the worker keeps for its next one."""

    metrics: Mapping[str, float]
    state: Mapping[str, Array]


@dataclass(frozen=True, slots=True)
class LocalTraining:
    """What a worker trains with in one round. There are `steps` batches, or fewer if examples cannot be read.

    `own_step` replaces the forward pass, the backward pass and the update. It returns `loss` and other numbers.
    `own_round` replaces the whole loop over the batches. With `has_fixed_work`, the meter counts a sample of the steps.
    """

    optimizer: Optimizer
    loss: Loss
    steps: int
    batches: Iterable[Batch]
    own_step: Callable[[Batch], Mapping[str, float]] | None = None
    own_round: Callable[[RoundHost], OwnResult] | None = None
    has_fixed_work: bool = False
