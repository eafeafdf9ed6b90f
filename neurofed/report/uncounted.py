"""Says which layers are missing from a modelled cost."""

from __future__ import annotations

from collections.abc import Sequence

MAX_UNCOUNTED_LAYERS = 200
"""Most names in an event."""


def describe_uncounted(layers: Sequence[str], most: int = MAX_UNCOUNTED_LAYERS) -> str:
    """A sentence with the first `most` names."""
    more = f" and {len(layers) - most} more" if len(layers) > most else ""
    return f"not counted in the modelled cost, because the host computes them: {', '.join(layers[:most])}{more}"
