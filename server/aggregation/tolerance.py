"""Computes how many attackers a rule must tolerate, and checks that there are enough updates for it."""

from __future__ import annotations

import math
from collections.abc import Callable

from neurofed.errors import ConfigError, NotEnoughWorkersError, UpdateError

MinUpdates = Callable[[int], int]
"""Number of updates that a rule needs to tolerate a number of attackers."""


def count_attackers(fraction: float, updates: int) -> int:
    """The number of attackers: `fraction` of the updates, rounded down, but at least 1 unless the share is 0."""
    return max(math.floor(fraction * updates + 1e-9), 1) if fraction > 0 else 0


def require_enough_workers(name: str, min_updates: MinUpdates, fraction: float, workers: int) -> None:
    """At the start of a round, check that the rule works if all workers send an update.

    Raises:
        ConfigError: if there are too few workers.
    """
    attackers = count_attackers(fraction, workers)
    if workers < min_updates(attackers):
        raise ConfigError(
            f"{name} needs at least {min_updates(attackers)} workers to tolerate {attackers} attackers, "
            f"but a round has {workers}; use more workers per round, a lower strategy.attackers, or another strategy"
        )


def require_enough_updates(name: str, min_updates: MinUpdates, attackers: int, updates: int) -> None:
    """At the end of a round, check that the rule works with the number of updates.

    Raises:
        UpdateError: if there are no updates.
        NotEnoughWorkersError: if there are too few.
    """
    if not updates:
        raise UpdateError("there are no updates to aggregate")
    if updates < min_updates(attackers):
        raise NotEnoughWorkersError(
            f"{name} needs updates of at least {min_updates(attackers)} workers to tolerate {attackers} attackers, "
            f"but only {updates} arrived; restart the missing workers, then resume the run"
        )
