"""Says which layers are missing from a modelled cost."""

from __future__ import annotations

import math
from collections.abc import Sequence

from neurofed.plugins import find_workload, is_built_in_workload

MAX_UNCOUNTED_LAYERS = 200
"""Most names in an event."""
_UNCOUNTED = "not counted in the modelled cost, because the host computes them: "
_NO_MULTIPLIERS = " has no multipliers in "
"""Part of the note of `describe_adders`, whose module imports torch."""


def describe_uncounted(layers: Sequence[str], most: int = MAX_UNCOUNTED_LAYERS, workload: str = "") -> str:
    """A sentence with the first `most` names, or with the workload's own words for them."""
    more = f" and {len(layers) - most} more" if len(layers) > most else ""
    parts = getattr(find_workload(workload), "host_parts", "") or ", ".join(layers[:most]) + more
    return _UNCOUNTED + parts


def describe_counted_share(share: float | None, uncounted: Sequence[str]) -> str:
    """A sentence with the fraction of a module's synaptic operations that a cost includes, given what it lacks."""
    if share is None:
        return "the cost leaves out an unknown share of the module's synaptic operations"
    if share == 1 and uncounted:  # "100 %" would read as a complete cost
        return "the modelled cost is incomplete, although it includes the synaptic operations of the forward pass"
    percent = 100 if share == 1 else math.floor(1000 * share) / 10  # never rounded up to all
    return f"the cost includes {percent:g} % of the module's synaptic operations (counted)"


def explains_cost_model(note: str, workload: str) -> bool:
    """Whether a run's note only explains its cost. A gap in the cost of a user's network is a warning instead."""
    if note.startswith(_UNCOUNTED):
        return is_built_in_workload(workload)
    return _NO_MULTIPLIERS in note or note == describe_counted_share(1, ())
