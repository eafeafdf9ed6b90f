"""A strategy that is an object: a user's rule or choice of clients, or one of Flower's strategies.

It is an argument of `neurofed.run`, whose clients are then simulated, or a workload carries it. The run records only
its name.
"""

from __future__ import annotations

import copy
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from flwr.serverapp import strategy as flower_strategies

from neurofed.errors import ConfigError
from neurofed.options.compatibility import FLOWER_PREFIX, OWN_PREFIX, is_strategy_object
from neurofed.storage.run_folder import CHECKPOINTS_FOLDER
from neurofed.v1.control_pb2 import RunSpec
from server.rounds.checkpoint import CheckpointStore
from server.rounds.strategy import RuleStrategy
from server.strategy_objects.attributes import require_stored
from server.strategy_objects.flower_strategy import FlowerStrategy, require_clients
from server.strategy_objects.own_rule import OwnStrategy, has_method
from server.strategy_objects.parts import StrategyParts
from workloads import registry

__all__ = ["StrategyObject", "find_carried", "require_same_strategy"]


@dataclass(frozen=True, slots=True)
class StrategyObject:
    """The object of the argument `strategy`.

    Raises:
        ConfigError: if it is neither an own rule nor one of Flower's strategies.
    """

    value: Any

    def __post_init__(self) -> None:
        if isinstance(self.value, type):
            raise ConfigError(f"strategy: expected an object, got a class: write {self.value.__name__}()")
        if hasattr(self.value, "aggregate_fit") and not self.is_flowers:
            successors = (kind.__name__ for kind in type(self.value).__mro__)
            successor = next((name for name in successors if name in flower_strategies.__all__), "Strategy")
            raise ConfigError(
                f"strategy: {type(self.value).__name__} has the legacy interface of flwr.server.strategy: use or "
                f"subclass flwr.serverapp.strategy.{successor}"
            )
        if not (self.is_flowers or has_method(self.value, "aggregate") or self._selects):
            raise ConfigError(
                "strategy: expected a name, an object with a method aggregate(model, updates) or "
                f"select_clients(clients, round), or a strategy of flwr.serverapp.strategy, "
                f"got {type(self.value).__name__}"
            )

    @property
    def is_flowers(self) -> bool:
        """Whether it has the interface of Flower's strategies."""
        return isinstance(self.value, flower_strategies.Strategy)

    @property
    def _selects(self) -> bool:
        return has_method(self.value, "select_clients")

    @property
    def name(self) -> str:
        """Its name in the run, such as `own:FedNova` or `flower:FedAvg`."""
        return f"{FLOWER_PREFIX if self.is_flowers else OWN_PREFIX}{type(self.value).__name__}"

    def check(self, run: RunSpec) -> None:
        """Raise `ConfigError` if it would wait for more clients than a new run has, or ignore its selection."""
        if self._selects and run.selection not in ("", "all"):
            raise ConfigError(
                f"the strategy {self.name} chooses the clients itself: leave out per_round and --selection"
            )
        if self.is_flowers:
            require_clients(self.value, run.workers)

    def require_resumable(self, folder: Path) -> None:
        """Raise `ConfigError` unless the newest checkpoint of a run has the object's state."""
        checkpoint = CheckpointStore(folder / CHECKPOINTS_FOLDER).newest()
        if checkpoint is None or not checkpoint.round_number:
            return
        advice = f"start a new run from its weights, with initial={folder.name!r}"
        if self.is_flowers:
            raise ConfigError(f"resume: no checkpoint has the state of {self.name}, as Flower stores none: {advice}")
        require_stored(checkpoint.memory, self.name, advice)

    def create(self, parts: StrategyParts) -> RuleStrategy:
        """The strategy for the round loop."""
        if self.is_flowers:
            return FlowerStrategy(self.value, parts)
        return OwnStrategy(self.value, parts)


def find_carried(run: RunSpec, settings: object) -> StrategyObject | None:
    """The object that a run names, if its workload carries it. It is a copy, because an aggregator has many runs."""
    value = registry.find_strategy(run, settings)
    if value is None or StrategyObject(value).name != run.strategy:
        return None
    return StrategyObject(copy.deepcopy(value))


def require_same_strategy(recorded: RunSpec, given: StrategyObject | None) -> None:
    """Raise `ConfigError` unless a resumed run gets an object if, and only if, it began with one of that class."""
    if given and given.name != recorded.strategy:
        raise ConfigError(f"strategy: a resumed run keeps its strategy {recorded.strategy}, but got {given.name}")
    if not given and is_strategy_object(recorded) and not find_carried(recorded, registry.read_settings(recorded)):
        raise ConfigError(
            f"resume: the strategy {recorded.strategy} is an object in a script: resume the run from Python, and pass "
            "the object as strategy= again"
        )
