"""Functions for `Table.derive`, for results files that have single measurements and no summary."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from statistics import fmean
from typing import Any

from benchmarks.report.result_table import Rows

Derive = Callable[[Rows], Rows]


def average(*keys: str) -> Derive:
    """One row for each combination of values of these keys, with the mean of each number."""

    def derive(rows: Rows) -> Rows:
        return [{**_average_numbers(group), **shared} for shared, group in _group(rows, keys)]

    return derive


def _group(rows: Rows, keys: Sequence[str]) -> list[tuple[dict[str, Any], Rows]]:
    """The values that the rows of each group share, and these rows. Rows that lack a key are left out."""
    groups: dict[tuple[Any, ...], list[Mapping[str, Any]]] = {}
    for row in rows:
        if all(key in row for key in keys):
            groups.setdefault(tuple(row[key] for key in keys), []).append(row)
    return [(dict(zip(keys, values, strict=True)), group) for values, group in groups.items()]


def _average_numbers(rows: Rows) -> dict[str, float]:
    numbers: dict[str, list[float]] = {}
    for row in rows:
        for key, value in row.items():
            if isinstance(value, int | float):
                numbers.setdefault(key, []).append(value)
    return {key: fmean(values) for key, values in numbers.items()}
