"""Names the baseline of a result by how long it has trained."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any


def name_best_alone(rows: Iterable[Mapping[str, Any]]) -> str:
    """Results of version 0.5 and earlier lack `equal_steps`: a worker alone took only its own share."""
    if any(row.get("equal_steps") for row in rows):
        return "best worker alone"
    return "best worker alone, with a fifth of the steps"


def find_best_alone(rows: Iterable[Mapping[str, Any]]) -> Mapping[str, Any]:
    """The row with the highest `best_alone_measured`; empty if none has it."""
    measured = (row for row in rows if "best_alone_measured" in row)
    return max(measured, key=lambda row: row["best_alone_measured"], default={})
