"""Takes figures from the rows of a benchmark, and renders them as a Markdown table."""

from __future__ import annotations

import statistics
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from neurofed import units


class ResultCell(NamedTuple):
    """One figure, and the number of seeds behind it. That number is 0 if the results name no seed."""

    text: str
    seeds: int = 0


NOT_MEASURED: Final = ResultCell("not measured")


@dataclass(frozen=True, slots=True)
class ResultRows:
    """Some rows of a results file."""

    rows: Sequence[Mapping[str, Any]]

    def select(self, **values: object) -> ResultRows:
        """The rows that have all these values."""
        return ResultRows([row for row in self.rows if values.items() <= row.items()])

    def average(
        self, figure: str = "accuracy", show: Callable[[float], str] = units.percent, index: int | None = None
    ) -> ResultCell:
        """The mean of a figure over the seeds. If the figure is a list, `index` chooses its element.

        Raises:
            ValueError: unless the figure is in a single row, or in one row for each seed.
        """
        found = [row for row in self.rows if row.get(figure) is not None]
        if not found:
            return NOT_MEASURED
        seeds = {row["seed"] for row in found if "seed" in row}
        if len(found) > max(len(seeds), 1):
            raise ValueError(f"{len(found)} rows of {len(seeds)} seeds have {figure!r}; select one experiment")
        mean = statistics.mean(row[figure] if index is None else row[figure][index] for row in found)
        summarised_seeds = found[0].get("seeds") or len(found[0].get(f"{figure}_by_seed", ()))
        return ResultCell(show(mean), len(seeds) or summarised_seeds)


Benchmarks = Mapping[str, ResultRows]
"""All rows by the name of their benchmark."""


class ResultTable(NamedTuple):
    """The headings of a table, and the cells of each line by its label."""

    head: Sequence[str]
    lines: Mapping[str, Sequence[ResultCell]]

    def render(self) -> str:
        """The table as Markdown. A last column has the number of seeds, if any figure has one."""
        table = [[*self.head, "seeds"], ["---"] * (len(self.head) + 1)]
        for label, cells in self.lines.items():
            table.append([label, *(cell.text for cell in cells), _describe_seeds(cells)])
        if not any(line[-1] for line in table[2:]):
            table = [line[:-1] for line in table]
        return "\n".join(f"| {' | '.join(line)} |" for line in table)


def _describe_seeds(cells: Sequence[ResultCell]) -> str:
    counts = sorted({cell.seeds for cell in cells if cell.seeds})
    return " or ".join(map(str, counts))


def format_whole(value: float) -> str:
    """The value without decimals."""
    return f"{value:.0f}"


def format_hundredths(value: float) -> str:
    """The value with two decimals."""
    return f"{value:.2f}"
