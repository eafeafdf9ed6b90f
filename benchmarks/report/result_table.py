"""Arranges the rows of a results file as a table."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from support.results import format_value

Rows = Sequence[Mapping[str, Any]]


@dataclass(frozen=True, slots=True)
class Table:
    """A table made from a benchmark's rows. Rows that lack one of its keys are left out.

    Attributes:
        title: heading with the unit.
        source: measured, counted or modelled.
        lines: keys whose values together name a line.
        figures: headings of the columns, by key of the figure. With `across` there is one, and its heading is not used.
        across: key whose values name the columns.
        only: values that the rows must have.
        show: function that formats a figure.
        derive: function that makes the table's rows from those of the benchmark, such as means over the seeds.
    """

    title: str
    source: str
    lines: tuple[str, ...]
    figures: Mapping[str, str]
    across: str = ""
    only: Mapping[str, Any] = field(default_factory=dict)
    show: Callable[[float], str] = format_value
    derive: Callable[[Rows], Rows] = list

    def cells(self, rows: Rows, reword: Callable[[str], str] = str) -> dict[str, dict[str, str]]:
        """The figures by line and column. `reword` changes the names in the rows.

        Raises:
            ValueError: if two rows have the same line and column, because only one would be shown.
        """
        found: dict[str, dict[str, str]] = {}
        for row in self.derive(rows):
            if any(row.get(key) != value for key, value in self.only.items()) or self.lines[0] not in row:
                continue
            line = reword(", ".join(_name(key, row[key]) for key in self.lines if key in row))
            for key, heading in self.figures.items():
                if row.get(key) is None or (self.across and self.across not in row):
                    continue
                column = reword(_name(self.across, row[self.across])) if self.across else heading
                if column in found.setdefault(line, {}):
                    raise ValueError(f"{self.title}: two rows have a figure for {line!r}, {column!r}")
                values = row[key] if isinstance(row[key], list) else [row[key]]
                found[line][column] = ", ".join(map(self.show, values))
        return {line: cells for line, cells in found.items() if cells}


def format_whole(value: float) -> str:
    """The value without decimals."""
    return f"{value:.0f}"


def format_hundredths(value: float) -> str:
    """The value with two decimals."""
    return f"{value:.2f}"


def _name(key: str, value: object) -> str:
    return value if isinstance(value, str) else f"{key.replace('_', ' ')}: {value}"
