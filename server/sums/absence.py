"""Decides whether a head refit can do without the workers that are missing."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

_MIN_REMAINING_FRACTION: Final = 0.5


def list_lost_classes(counts: Mapping[str, int], earlier: Mapping[str, int]) -> list[str]:
    """The classes that lack most of their earlier examples. Without earlier counts, only empty classes are lost."""
    if not earlier:
        return [name for name, count in counts.items() if not count]
    return [name for name, count in counts.items() if count < _MIN_REMAINING_FRACTION * earlier.get(name, 0)]
