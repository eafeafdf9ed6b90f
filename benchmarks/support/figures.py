"""Figures for the manual: a chart of the reports as an SVG file of its own, with title, legend and colours."""

from __future__ import annotations

from collections.abc import Mapping
from html import escape
from pathlib import Path
from typing import Final

from neurofed.storage.files import write_atomically

_COLOURS: Final = ("#2f6f8f", "#d08a3c", "#5b9a68", "#a65b7a", "#7b75b8", "#b9a23b", "#4fa3a5", "#8d8d86")
_STYLE: Final = (
    "text{font:11px sans-serif;fill:#5d676e} .title{font-weight:bold;fill:#1d2327} .grid{stroke:#e3e4df}"
    + "".join(f" .c{index}{{stroke:{colour};fill:{colour}}}" for index, colour in enumerate(_COLOURS))
    + " polyline[class]{fill:none;stroke-width:1.5} circle[class]{stroke:none}"
)
_WIDTH, _CHART_HEIGHT, _LINE_HEIGHT, _MARGIN = 400, 210, 18, 12
_LEGEND_COLUMNS: Final = 3


def write_charts(path: Path, charts: Mapping[str, str], legend: Mapping[str, int]) -> None:
    """Write results of `line_chart` below each other, by their titles. `legend` has a colour's number for each name."""
    parts, legend_top = [], _MARGIN
    for title, chart in charts.items():
        chart_top = legend_top + _LINE_HEIGHT
        legend_top = chart_top + _CHART_HEIGHT + _MARGIN
        parts.append(f'<text class="title" x="{_MARGIN}" y="{chart_top - 8}">{escape(title)}</text>')
        parts.append(chart.replace("<svg ", f'<svg y="{chart_top}" width="{_WIDTH}" height="{_CHART_HEIGHT}" ', 1))
    height = legend_top
    for index, (name, colour) in enumerate(legend.items()):
        row, column = divmod(index, _LEGEND_COLUMNS)
        x, y = 2 * _MARGIN + column * (_WIDTH - 2 * _MARGIN) // _LEGEND_COLUMNS, legend_top + row * _LINE_HEIGHT
        parts.append(f'<circle class="c{colour}" cx="{x}" cy="{y}" r="4"/>')
        parts.append(f'<text x="{x + 9}" y="{y + 4}">{escape(name)}</text>')
        height = y + _LINE_HEIGHT
    size = f'viewBox="0 0 {_WIDTH} {height}" width="{_WIDTH * 3 // 2}"'
    head = f'<svg xmlns="http://www.w3.org/2000/svg" {size}><style>{_STYLE}</style>'
    background = '<rect width="100%" height="100%" fill="#fff"/>'
    write_atomically(path, "\n".join([head, background, *parts, "</svg>\n"]).encode())
