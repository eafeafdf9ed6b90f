"""Computes how many attackers a rule must tolerate, and checks that there are enough updates for it."""

from __future__ import annotations

import math
from collections.abc import Callable
from functools import partial

from neurofed.errors import ConfigError, NotEnoughWorkersError, UpdateError
from server.aggregation.base import NOTHING, Memory, Model, Rule
from server.aggregation.update_file import Spool, store_update

MinUpdates = Callable[[int], int]
"""Number of updates that a rule needs to tolerate a number of attackers."""
Aggregate = Callable[[Spool, int], Model]
"""Makes the model from the updates and the number of attackers."""


def count_attackers(fraction: float, updates: int) -> int:
    """The number of attackers: `fraction` of the updates, rounded down, but at least 1 unless the fraction is 0."""
    return max(math.floor(fraction * updates + 1e-9), 1) if fraction > 0 else 0


def tolerant_rule(name: str, min_updates: MinUpdates, aggregate: Aggregate, fraction: float) -> Rule[Spool]:
    """A rule that tolerates a fraction of attackers.

    Its `init` raises `ConfigError` if the round has too few workers. Its `finish` raises `UpdateError` without updates,
    and `NotEnoughWorkersError` with too few.
    """
    init = partial(_init, name, min_updates, fraction)
    finish = partial(_finish, name, min_updates, fraction, aggregate)
    return Rule(name, init, store_update, finish, min_updates=partial(_count_needed, min_updates, fraction))


def _count_needed(min_updates: MinUpdates, fraction: float, workers: int) -> int:
    return min_updates(count_attackers(fraction, workers))


def _init(
    name: str, min_updates: MinUpdates, fraction: float, model: Model, workers: int, _memory: Memory = NOTHING
) -> Spool:
    attackers = count_attackers(fraction, workers)
    if workers < min_updates(attackers):
        raise ConfigError(
            f"{name} needs at least {min_updates(attackers)} workers to tolerate {attackers} attackers, but a "
            f"round has {workers}; use more workers per round, a lower strategy.attackers, or another strategy"
        )
    return Spool(model, workers)


def _finish(name: str, min_updates: MinUpdates, fraction: float, aggregate: Aggregate, spool: Spool) -> Model:
    if not len(spool):
        raise UpdateError("there are no updates to aggregate")
    attackers = count_attackers(fraction, len(spool))
    if len(spool) < min_updates(attackers):
        raise NotEnoughWorkersError(
            f"{name} needs updates of at least {min_updates(attackers)} workers to tolerate {attackers} attackers, "
            f"but only {len(spool)} arrived; restart the missing workers, then resume the run"
        )
    return aggregate(spool, attackers)
