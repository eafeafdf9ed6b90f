"""Explains the best round in a log of version 0.4. There, a round had to exceed round 0 by one standard error."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from typing import Final

from neurofed.scoring.best import is_fraction, rate
from neurofed.scoring.score_counts import unpack_counts
from neurofed.v1.monitor_pb2 import BestRound, Snapshot

_STANDARD_ERRORS_IN_INTERVAL: Final = 2 * 1.96
_BLIND_MARGIN: Final = 0.02
"""The margin of a score without counts: two points of an accuracy, and this fraction of any other score."""


def find_allowance(snapshot: Snapshot, new: BestRound, sums: Sequence[int]) -> float | None:
    """How far a round may be behind the best one; None if it has not beaten round 0. Round 0 sets the baseline."""
    baseline = snapshot.baseline
    if not new.round:
        baseline.CopyFrom(new)
        baseline.margin = _estimate_margin(new, sums)
    elif baseline.score and rate(new.score, new.value) - rate(new.score, baseline.value) <= baseline.margin + 1e-9:
        return None
    has_own_sums = snapshot.hand_over_plan.ends_with_sums and new.round == snapshot.spec.rounds
    return baseline.margin if has_own_sums else 0.0


def _estimate_margin(start: BestRound, sums: Sequence[int]) -> float:
    if not is_fraction(start.score):
        return _BLIND_MARGIN * abs(start.value)
    with contextlib.suppress(ValueError):  # the counts are not known
        counts = unpack_counts(sums, (), 0.0, ())
        low, high = counts.interval
        return max((high - low) / _STANDARD_ERRORS_IN_INTERVAL, 1 / counts.examples)
    return _BLIND_MARGIN
