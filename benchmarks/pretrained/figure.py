"""Draws accuracy against modelled energy for the manual, from the results of `benchmarks.pretrained`."""

from __future__ import annotations

import json
import math
from collections.abc import Sequence
from pathlib import Path

from benchmarks.support.figures import write_charts
from benchmarks.support.ledger import Row
from neurofed import units
from neurofed.report.charts import ChartLine, line_chart

_ROOT = Path(__file__).parents[2]
_TITLE = "Accuracy (measured) against energy for an image (modelled)"


def draw(rows: Sequence[Row], path: Path) -> None:
    """Draw a line for each network, on a logarithmic axis of energy. Its points are its cuts."""
    points: dict[str, list[tuple[float, float]]] = {}
    for row in (row for row in rows if "network" in row):
        points.setdefault(row["network"], []).append((math.log10(row["image_j_modelled"]), row["accuracy"]))
    lines = [ChartLine(name, line) for name, line in points.items()]
    chart = line_chart(lines, _TITLE, units.percent, lambda y: f"{100 * y:.0f} %", lambda x: units.energy(10**x))
    write_charts(path, {_TITLE: chart}, {name: colour for colour, name in enumerate(points)})


if __name__ == "__main__":
    results = json.loads((_ROOT / "benchmarks/records/pretrained.json").read_text())
    draw(results["rows"], _ROOT / "docs/pictures/accuracy-energy.svg")
