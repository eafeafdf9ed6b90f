"""Takes figures from the rows of a benchmark, and renders them as a Markdown table."""

from __future__ import annotations

import statistics
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from packaging.version import Version

from neurofed import units


class ResultCell(NamedTuple):
    """One figure, the number of seeds behind it (0 if the results name none), and the versions that measured it."""

    text: str
    seeds: int = 0
    versions: frozenset[str] = frozenset()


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
        versions = frozenset(version for row in found for version in row.get("versions", ()))
        return ResultCell(show(mean), len(seeds) or summarised_seeds, versions)


Benchmarks = Mapping[str, ResultRows]
"""All rows by the name of their benchmark."""


class ResultTable(NamedTuple):
    """The headings of a table, and the cells of each line by its label."""

    head: Sequence[str]
    lines: Mapping[str, Sequence[ResultCell]]

    def render(self) -> str:
        """The table as Markdown. The last columns have the numbers of seeds and the versions, if these are known."""
        table = [list(self.head), ["---"] * len(self.head)]
        table += [[label, *(cell.text for cell in cells)] for label, cells in self.lines.items()]
        for title, describe in (("seeds", _describe_seeds), ("version", _describe_versions)):
            column = list(map(describe, self.lines.values()))
            if any(column):
                table = [[*line, text] for line, text in zip(table, [title, "---", *column], strict=True)]
        return "\n".join(f"| {' | '.join(line)} |" for line in table)


def _describe_seeds(cells: Sequence[ResultCell]) -> str:
    counts = sorted({cell.seeds for cell in cells if cell.seeds})
    return " or ".join(map(str, counts))


def _describe_versions(cells: Sequence[ResultCell]) -> str:
    return ", ".join(sorted({version for cell in cells for version in cell.versions}, key=Version))
