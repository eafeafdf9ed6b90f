"""Calls the user's `train` for a client's round. A `step` is called by such a function too.

That function owns the loop over the batches. So a counted step ends whenever the function takes the next batch.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import cached_property
from typing import Any

import torch
from torch import Tensor, nn
from torch.optim import Optimizer
from torch.utils._pytree import tree_map_only

from neuro_engine.interop.module_copy import copy_module
from neuro_engine.network import SpikingNetwork
from neurofed import metrics
from neurofed.errors import ConfigError
from workloads.base import Batch
from workloads.task.round import OwnResult, RoundHost
from workloads.torch_module.prepared import PreparedModule, StepContext, read_numbers
from workloads.training.stored_values import STORABLE, NotStorableError, pack_values, unpack_values

_RESERVED_METRICS = (metrics.NUM_EXAMPLES, metrics.STEPS)


class TrainContext:
    """What `train` knows of its client and its round.

    Attributes:
        client: the index into `clients`, or the worker's number in the order of the workers' names.
        round: the round, from 1. It is 0 in the trial before the run.
        global_model: a frozen copy of the module as the round began, in evaluation mode.
        state: a dict that this client keeps from round to round, also after a restart. It holds numbers, text and
            tensors, also in lists and dicts. A round whose update is not accepted leaves no trace in it.
    """

    def __init__(
        self,
        round_number: int,
        host: RoundHost,
        global_model: nn.Module,
        count_labels: Callable[[], Tensor],
        log: Callable[[Mapping[str, Any]], None],
    ) -> None:
        self.client = host.client
        self.round = round_number
        self.global_model = global_model
        self._device = next(global_model.parameters()).device
        self.state: dict[str, Any] = tree_map_only(Tensor, lambda x: x.to(self._device), unpack_values(host.state))
        self._count_labels = count_labels
        self._log = log

    @cached_property
    def label_counts(self) -> Tensor:
        """The client's number of training examples of each class."""
        return self._count_labels().to(self._device)

    def log(self, **numbers: float | Tensor) -> None:
        """Report numbers of the current batch, such as `loss`. The round has their means, weighted by examples."""
        self._log(numbers)


class RoundBatches:
    """The pairs (inputs, targets) of all epochs of a round. Each loop over them reads them again, in the same order."""

    def __init__(self, read: Callable[[], Iterator[tuple[Any, Tensor]]], count: int) -> None:
        self._read = read
        self._count = count

    def __iter__(self) -> Iterator[tuple[Any, Tensor]]:
        return self._read()

    def __len__(self) -> int:
        return self._count


class OwnRound:
    """One round of the user's function. Create it when the network has the global model.

    Args:
        prepared: the module.
        network: the one that trains.
        optimizer: of this round.
        round_number: the round; 0 in the trial.
        read_batches: returns the round's batches, at each call.
        steps: their number.
        count_labels: returns the number of the client's examples of each class.
    """

    def __init__(
        self,
        prepared: PreparedModule,
        network: SpikingNetwork,
        optimizer: Optimizer,
        round_number: int,
        read_batches: Callable[[], Iterable[Batch]],
        steps: int,
        count_labels: Callable[[], Tensor],
    ) -> None:
        self._prepared = prepared
        self._optimizer = optimizer
        self._round_number = round_number
        self._read_batches = read_batches
        self._steps = steps
        self._count_labels = count_labels
        self._has_loss = False
        self._call = self._global_call = prepared.adapted.restore_call(network)
        self._argument = "train" if prepared.workload.train else "step"
        if prepared.workload.train:  # the context of a step has no global model
            self._global_call = copy_module(self._call).eval().requires_grad_(False)
            self._global_call.zero_grad()

    def __call__(self, host: RoundHost) -> OwnResult:
        """Train. Raises `ConfigError` if the function reports no loss, or leaves a state that cannot be stored."""
        workload, call = self._prepared.workload, self._call

        def log(numbers: Mapping[str, Any]) -> None:
            host.log(self._read_numbers(numbers), has_trained=not workload.train)  # a step may write weights unseen

        context = TrainContext(self._round_number, host, self._global_call.module, self._count_labels, log)
        batches = RoundBatches(lambda: self._feed(host), self._steps)
        self._reset_neurons()
        with call.original.redirect(call.module):
            returned = (workload.train or self._train_by_steps)(call.module, batches, self._optimizer, context)
        numbers = {} if returned is None else self._read_numbers(returned)
        if not (self._has_loss or self._round_number):
            raise ConfigError("train: expected a loss: call context.log(loss=loss) for each batch, or return it")
        return OwnResult(numbers, _pack_state(context.state) if workload.train else {})

    def _train_by_steps(
        self, module: nn.Module, batches: RoundBatches, optimizer: Optimizer, context: TrainContext
    ) -> None:
        step = self._prepared.workload.step
        assert step is not None
        takes_context = "context" in inspect.signature(step).parameters
        for number, (inputs, targets) in enumerate(batches):
            more = {"context": StepContext(context.client, context.round, number)} if takes_context else {}
            numbers = self._read_numbers(step(module, inputs, targets, optimizer, **more))
            if metrics.LOSS not in numbers:
                raise ConfigError(f"step: expected the loss, or a dictionary with the key 'loss', got {list(numbers)}")
            context.log(**numbers)

    def _feed(self, host: RoundHost) -> Iterator[tuple[Any, Tensor]]:
        for batch in host.count(self._read_batches()):
            self._reset_neurons()
            yield self._prepared.restore_batch(self._call, batch)

    def _reset_neurons(self) -> None:
        self._call.reset()
        if self._global_call is not self._call:
            self._global_call.reset()

    def _read_numbers(self, result: object) -> dict[str, float]:
        numbers = read_numbers(self._argument, result if isinstance(result, Mapping) else {metrics.LOSS: result})
        if reserved := numbers.keys() & _RESERVED_METRICS:
            raise ConfigError(
                f"{self._argument}: NeuroFed reports {min(reserved)!r} itself: give your number another name"
            )
        self._has_loss |= metrics.LOSS in numbers
        return numbers


def _pack_state(state: object) -> dict[str, Any]:
    if not isinstance(state, Mapping) or not all(isinstance(name, str) for name in state):
        raise ConfigError(f"train: expected context.state to be a dict with text keys, got {state!r:.60}")
    try:
        return pack_values(tree_map_only(torch.Tensor, lambda x: x.detach().cpu(), dict(state)))
    except NotStorableError as error:
        raise ConfigError(f"train: in context.state, {error}, but a worker stores only {STORABLE}") from None
