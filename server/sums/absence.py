"""Decides whether sums can do without the workers that are away."""

from __future__ import annotations

from collections.abc import Mapping
from statistics import fmean
from typing import Final

_MIN_REMAINING_FRACTION: Final = 0.5


def list_lost_classes(counts: Mapping[str, int], earlier: Mapping[str, int]) -> list[str]:
    """The classes that lack most of their examples. Without earlier counts, all are taken as equally frequent."""
    if counts and not earlier:
        earlier = dict.fromkeys(counts, max(1, int(fmean(counts.values()))))
    return [name for name, count in counts.items() if count < _MIN_REMAINING_FRACTION * earlier.get(name, 0)]
