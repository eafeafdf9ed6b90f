"""Figures for the manual: a chart of the reports as an SVG file of its own, with title, legend and colours."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Final

from neuro_engine.markup import Templates
from neurofed.report.charts import name_colour
from neurofed.report.shapes import Chart, Dot, Shape, Text
from neurofed.storage.files import write_atomically
from neurofed.storage.modes import PUBLIC

TEMPLATES: Final = Templates("benchmarks", "neurofed.report")
_WIDTH, _LINE_HEIGHT, _MARGIN = 400, 18, 12
_LEGEND_COLUMNS: Final = 3


def write_charts(path: Path, charts: Mapping[str, Chart], legend: Mapping[str, int]) -> None:
    """Write results of `line_chart` below each other, by their titles. `legend` has a colour's number for each name."""
    placed, legend_top = [], _MARGIN
    for title, chart in charts.items():
        chart_top = legend_top + _LINE_HEIGHT
        legend_top = chart_top + chart.height + _MARGIN
        placed.append((Text(_MARGIN, chart_top - 8, title, css_class="title"), chart_top, chart))
    entries: list[Shape] = []
    height = legend_top
    for index, (name, colour) in enumerate(legend.items()):
        row, column = divmod(index, _LEGEND_COLUMNS)
        x, y = 2 * _MARGIN + column * (_WIDTH - 2 * _MARGIN) // _LEGEND_COLUMNS, legend_top + row * _LINE_HEIGHT
        entries += [Dot(x, y, 4, name_colour(colour)), Text(x + 9, y + 4, name)]
        height = y + _LINE_HEIGHT
    image = TEMPLATES.render("figure.svg", width=_WIDTH, height=height, charts=placed, legend=entries)
    write_atomically(path, image.encode(), PUBLIC)
