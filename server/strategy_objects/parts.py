"""What a strategy object needs of its run."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from google.protobuf.message import Message as Payload

from neurofed.v1.control_pb2 import RunSpec
from server.fleet.quarantine import Quarantine
from server.rounds.model_exchange import ModelExchange
from server.rounds.strategy import RoundPolicy
from workloads.task import AnyTask


@dataclass(frozen=True, slots=True)
class StrategyParts:
    """The run, its settings, its task, and the arguments of a `RuleStrategy`.

    Attributes:
        await_scoring: waits for the aggregator's evaluation, which shares the global random generators with the object.
    """

    run: RunSpec
    settings: object
    task: AnyTask
    policy: RoundPolicy
    quarantine: Quarantine
    emit: Callable[[Payload], object]
    exchange: ModelExchange
    await_scoring: Callable[[], None] = lambda: None
