"""Early stopping for baselines, of a run and of the benchmarks."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, TypeAlias

PATIENCE: Final = 3
"""A baseline stops after so many evaluations in a row without an improvement."""
Rating: TypeAlias = Sequence[float]
"""A model's scores on validation data, of which more is better. The first decides, and the others break ties."""


def is_best(ratings: Sequence[Rating]) -> bool:
    """Whether the last of a baseline's models is as good as each earlier one."""
    return all(list(ratings[-1]) >= list(earlier) for earlier in ratings)


def has_stalled(ratings: Sequence[Rating]) -> bool:
    """Whether none of the scores has had a new high in the last evaluations."""
    earlier, recent = ratings[:-PATIENCE], ratings[-PATIENCE:]
    if not earlier:
        return False
    highs = zip(zip(*earlier, strict=True), zip(*recent, strict=True), strict=True)
    return all(max(new) <= max(old) for old, new in highs)
