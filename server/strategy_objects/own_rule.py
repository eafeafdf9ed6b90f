"""An object with the methods `aggregate` and `select_clients`, or one of them, in the round loop."""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Any, Protocol

import torch
from torch import Tensor

from neurofed import metrics
from neurofed.errors import RunFailedError
from server.aggregation.base import NOTHING, Memory, Model, Rule, Update
from server.aggregation.fedavg import FEDAVG
from server.rounds.selection import Selection, WorkerSelector, select_uniformly
from server.rounds.strategy import RuleStrategy
from server.strategy_objects.all_updates import AllUpdates
from server.strategy_objects.attributes import restore_attributes, store_attributes
from server.strategy_objects.names import ModuleNames
from server.strategy_objects.parts import StrategyParts
from server.strategy_objects.randomness import StrategyRandomness
from workloads.task.round import find_client

_SELECTION_CALL = 1
"""With the round, the key of the random numbers of `select_clients`."""


@dataclass(frozen=True, slots=True)
class ClientUpdate:
    """What a client has sent in a round.

    Attributes:
        client: its index in `clients`. Real workers are numbered in the order of their names.
        round: the round, from 1.
        model: its trained tensors, by their names in the module.
        examples: the number of examples that it has trained on; 1 with `equal_weights`.
        steps: the number of its training steps.
        metrics: all that it has reported, such as `loss` and `energy-j`.
        changed: the names of the tensors in which `model` differs from the global model.
    """

    client: int
    round: int
    model: dict[str, Tensor]
    examples: int
    steps: int
    metrics: dict[str, Any]
    changed: frozenset[str] = frozenset()


class OwnRule(Protocol):
    """A user's aggregation rule. Its attributes are its state. It may be an `OwnSelection` too."""

    def aggregate(self, model: dict[str, Tensor], updates: list[ClientUpdate], /) -> Mapping[str, Any]:
        """The new global model, from the current one and the round's updates, which are sorted by client."""


class OwnSelection(Protocol):
    """A user's choice of clients. Without a method `aggregate`, their updates are averaged."""

    def select_clients(self, clients: list[int], round_number: int, /) -> Iterable[int]:
        """The clients that train in a round, from 1. `clients` are those that are available, in their order."""


def has_method(own: object, name: str) -> bool:
    """Whether a user's object has one of its optional methods."""
    return callable(getattr(own, name, None))


class OwnStrategy(RuleStrategy):
    """Calls the methods of a user's object. Each checkpoint has its attributes."""

    def __init__(self, own: Any, parts: StrategyParts) -> None:
        self._own = own
        self._workers = parts.run.workers
        self._randomness = StrategyRandomness([own], parts)
        rule: Rule[Any] = FEDAVG
        if has_method(own, "aggregate"):
            self._names = ModuleNames(parts.task)
            rule = Rule("", AllUpdates, AllUpdates.add, self._aggregate, bounded=True)
        rule = replace(rule, name=parts.run.strategy, memory=lambda _: store_attributes(own))
        policy = parts.policy
        if has_method(own, "select_clients"):
            policy = replace(policy, selector=_OwnSelector(self._select, parts.run.min_workers))
        super().__init__(rule, policy, parts.quarantine, parts.emit, parts.exchange)

    def restore(self, state: Mapping[str, Any], arrays: Memory = NOTHING) -> None:
        """Also give the object the attributes of the checkpoint."""
        super().restore(state, arrays)
        restore_attributes(self._own, self.memory)

    def _select(self, round_number: int, partitions: Mapping[str, int]) -> frozenset[str]:
        workers = {find_client(partition, self._workers): name for name, partition in partitions.items()}
        with self._randomness.seed_call(round_number, _SELECTION_CALL):
            returned = self._own.select_clients(sorted(workers), round_number)
            try:
                chosen = frozenset(workers[operator.index(client)] for client in returned)
            except (KeyError, TypeError):
                chosen = frozenset()
        if not chosen:
            raise RunFailedError(
                f"{type(self._own).__name__}.select_clients: expected some of the {len(workers)} clients that it got "
                f"in round {round_number}, got {returned!r:.80}"
            )
        return chosen

    def _aggregate(self, state: AllUpdates) -> Model:
        source, model = f"{type(self._own).__name__}.aggregate", self._show(state.model)
        updates = [self._show_update(client, update, model) for client, update in state.drain(self._find_client)]
        with self._randomness.seed_aggregation(updates[0].round):
            returned = self._own.aggregate(model, updates)
        if not isinstance(returned, Mapping):
            raise RunFailedError(f"{source}: expected it to return a dict of tensors, got {type(returned).__name__}")
        return self._names.to_network(returned, state.model, source)

    def _find_client(self, worker: str) -> int:
        return find_client(self._assigner.partitions.by_worker[worker], self._workers)

    def _show(self, model: Model) -> dict[str, Tensor]:
        return {name: torch.from_numpy(array) for name, array in self._names.to_module(model).items()}

    def _show_update(self, client: int, update: Update, start: Mapping[str, Tensor]) -> ClientUpdate:
        model = self._show(update.model)
        changed = frozenset(name for name, x in model.items() if not torch.equal(x, start[name]))
        steps = update.metrics.get(metrics.STEPS)
        steps = steps if isinstance(steps, int) else 0  # a worker can report anything
        return ClientUpdate(client, update.round_number, model, update.examples, steps, {**update.metrics}, changed)


class _OwnSelector(WorkerSelector):
    """Asks the user's object once in each round."""

    def __init__(self, select: Callable[[int, Mapping[str, int]], frozenset[str]], min_workers: int) -> None:
        super().__init__(Selection("own", 1.0, select_uniformly), 0, (), min_workers)
        self._select = select

    def choose(self, round_number: int, partitions: Mapping[str, int]) -> frozenset[str]:
        if self._chosen[0] != round_number:
            self._chosen = round_number, self._select(round_number, partitions) if partitions else frozenset()
        return self._chosen[1]
