"""The words for the workers that cannot join because of their version."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from neurofed.events.preparation import join_names
from neurofed.v1.fleet_pb2 import RefusedWorker

REFUSED_WORKERS: Final = "refused-workers"
"""The kind of the warning and of the announcement."""
_NAMES_SHOWN: Final = 10


def describe_refused(workers: Sequence[RefusedWorker]) -> str:
    """The first worker with its remedy, and the others with their versions. Empty without workers."""
    if not workers:
        return ""
    first, *others = workers
    text = f"{first.name} {first.reason}."
    if not others:
        return text
    return f"{text} Also refused: {join_names([f'{one.name} ({one.version})' for one in others], _NAMES_SHOWN)}."
