"""An object with a method `aggregate(model, updates)` as an aggregation rule."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Protocol

import torch
from torch import Tensor

from neurofed import metrics
from neurofed.errors import RunFailedError
from neurofed.simulation.strategies.all_updates import AllUpdates
from neurofed.simulation.strategies.attributes import restore_attributes, store_attributes
from neurofed.simulation.strategies.names import ModuleNames
from neurofed.simulation.strategies.randomness import StrategyRandomness
from neurofed.v1.control_pb2 import RunSpec
from server.aggregation.base import Memory, Model, Rule, Update
from workloads.task import AnyTask


@dataclass(frozen=True, slots=True)
class ClientUpdate:
    """What a client has sent in a round.

    Attributes:
        client: its index in `clients`.
        round: the round, from 1.
        model: its trained tensors, by their names in the module.
        examples: the number of examples that it has trained on; 1 with `equal_weights`.
        steps: the number of its training steps.
        metrics: all that it has reported, such as `loss` and `energy-j`.
    """

    client: int
    round: int
    model: dict[str, Tensor]
    examples: int
    steps: int
    metrics: dict[str, Any]


class OwnRule(Protocol):
    """An aggregation rule in the user's script. Its attributes are its state."""

    def aggregate(self, model: dict[str, Tensor], updates: list[ClientUpdate], /) -> Mapping[str, Any]:
        """The new global model, from the current one and the round's updates, which are sorted by client."""


def create_own_rule(own: OwnRule, task: AnyTask, run: RunSpec, randomness: StrategyRandomness) -> Rule[AllUpdates]:
    """The rule that calls `own`. Its first round gives the object the attributes of the run's checkpoint."""
    names, source, has_begun = ModuleNames(task), f"{type(own).__name__}.aggregate", False

    def show(model: Model) -> dict[str, Tensor]:
        return {name: torch.from_numpy(array) for name, array in names.to_module(model).items()}

    def show_update(client: int, update: Update) -> ClientUpdate:
        steps = int(update.metrics[metrics.STEPS])
        return ClientUpdate(client, update.round_number, show(update.model), update.examples, steps, {**update.metrics})

    def finish(state: AllUpdates) -> Model:
        nonlocal has_begun
        if not has_begun:
            restore_attributes(own, state.memory)
            has_begun = True
        updates = [show_update(client, update) for client, update in state.drain()]
        with randomness.seed_aggregation(updates[0].round):
            returned = own.aggregate(show(state.model), updates)
        if not isinstance(returned, Mapping):
            raise RunFailedError(f"{source}: expected it to return a dict of tensors, got {type(returned).__name__}")
        return names.to_network(returned, state.model, source)

    def remember(_state: AllUpdates) -> Memory:
        return store_attributes(own)

    return Rule(run.strategy, AllUpdates, AllUpdates.add, finish, remember, bounded=True)
