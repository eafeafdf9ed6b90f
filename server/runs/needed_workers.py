"""How many workers a run needs, and how far an operator may lower that number."""

from __future__ import annotations

import copy
from typing import NamedTuple

from neurofed.errors import ConfigError
from neurofed.options import spec
from neurofed.options.compatibility import is_masked, is_strategy_object, protects_examples
from neurofed.privacy.guarantee import Guarantee
from neurofed.units import format_quantity
from neurofed.v1.control_pb2 import RunSpec
from server.aggregation import rule
from server.privacy import SecAggSettings, resolve_protection


class Floor(NamedTuple):
    """The fewest workers of a round, whatever `--min-workers` says, and the option that asks for them."""

    workers: int = 1
    option: str = ""


def find_floor(run: RunSpec, workers: int) -> Floor:
    """What the privacy or the aggregation rule of a run needs in a round with so many workers."""
    if protects_examples(run):
        return Floor(Guarantee.from_run(run).threshold, f"--privacy {run.privacy}")
    if is_masked(run) and isinstance(protection := resolve_protection(run, run.rounds), SecAggSettings):
        return Floor(protection.threshold, f"--privacy {run.privacy}")
    if is_strategy_object(run) or not run.strategy:
        return Floor()
    needed = rule(run.strategy, spec.settings_of(run, "strategy")).min_updates(workers)
    return Floor(needed, f"--strategy {run.strategy}")


def count_needed_workers(run: RunSpec, workers: int) -> int:
    """The number of workers that a round needs, if so many can train."""
    return max(spec.quorum(run), find_floor(run, workers).workers)


def require_min_workers(run: RunSpec, min_workers: int) -> None:
    """Raise `ConfigError` unless a run can continue with this value of `--min-workers`."""
    changed = copy.copy(run)
    changed.min_workers = min_workers
    spec.validate(changed)
    floor = find_floor(run, min_workers)
    if min_workers < floor.workers:
        raise ConfigError(
            f"the run cannot continue with {format_quantity(min_workers, 'worker')}, because {floor.option} needs at "
            f"least {floor.workers}: bring back a worker, add another one, or start a new run"
        )
