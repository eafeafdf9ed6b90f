"""Draws accuracy against modelled energy on the signs for the manual, from the results of `benchmarks.fine_tuning`."""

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
_FAMILIES = ("binary", "ReLU", "fine-tuned", "pretrained")
_ENERGIES = {"training_j_modelled": "training", "prediction_j_modelled": "a prediction"}


def draw(rows: Sequence[Row], path: Path) -> None:
    """Draw a chart for each energy, with a logarithmic axis. A line joins the networks of a kind."""
    means, charts = [row for row in rows if "mean_of" in row and row["set"] == "signs"], {}
    for energy, work in _ENERGIES.items():
        lines = []
        for family in _FAMILIES:
            mine = (row for row in means if row["mean_of"].partition(",")[0] == family)
            lines.append(ChartLine(family, sorted((math.log10(row[energy]), row["accuracy"]) for row in mine)))
        title = f"Accuracy against modelled energy for {work}"
        charts[title] = line_chart(
            lines, title, units.percent, lambda y: f"{100 * y:.0f} %", lambda x: units.energy(10**x)
        )
    write_charts(path, charts, {family: colour for colour, family in enumerate(_FAMILIES)})


if __name__ == "__main__":
    results = json.loads((_ROOT / "benchmarks/records/fine_tuning.json").read_text())
    draw(results["rows"], _ROOT / "docs/pictures/spikes-energy.svg")
