"""Roofline, energy and Pareto charts as SVG files, in the colours of the reports."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Any, Final

from neurofed import units
from neurofed.report.charts import LogAxis, bar_chart, draw_grid_lines, name_colour
from neurofed.report.page import TEMPLATES, read_style
from neurofed.report.shapes import Chart, Dot, GridLine, Polyline, Rectangle, Shape, Text

_WIDTH, _HEIGHT = 560, 360
_LEFT, _RIGHT, _TOP, _BOTTOM = 78, 28, 14, 44
_LEGEND_ROW: Final = 18


def draw_roofline(data: Mapping[str, Any]) -> str:
    """Speed of each layer and engine, and the limits of the arrays and the DRAM.

    Args:
        data: `roofline` of a profile's data.
    """
    peak, bandwidth, points = data["peak_flop_per_s"], data["dram_bytes_per_s"], data["points"]
    groups: dict[str, list[tuple[float, float, str]]] = {}
    for row in points:
        dot = row["flop_per_byte"], row["flop_per_s"], row["layer"]
        groups.setdefault(row["engine"].upper(), []).append(dot)
    ridge = peak / bandwidth
    intensities = [ridge, *(point["flop_per_byte"] for point in points)]
    roof = [(min(intensities) / 2, bandwidth * min(intensities) / 2), (ridge, peak), (max(intensities) * 2, peak)]
    return draw_scatter(groups, "FLOP/B", "FLOP/s", "Roofline: executed operations", line=roof)


def draw_pareto(points: Sequence[Mapping[str, Any]], front: Sequence[Mapping[str, Any]], keys: Sequence[str]) -> str:
    """Energy and time per sample: all points, and the Pareto front as a line.

    Args:
        points: rows of a sweep.
        front: the points of the Pareto front, fastest first.
        keys: the keys that varied.
    """

    def locate(rows: Sequence[Mapping[str, Any]]) -> list[tuple[float, float, str]]:
        return [
            (row["seconds_per_sample"], row["energy_j_per_sample"], ", ".join(f"{key}={row[key]}" for key in keys))
            for row in rows
        ]

    chosen = locate(front)
    groups = {"all": locate(points), "Pareto front": chosen}
    return draw_scatter(groups, "s a sample", "J a sample", "Energy and time", line=[(x, y) for x, y, _ in chosen])


def draw_energy(by_engine: Mapping[str, Mapping[str, float]]) -> str:
    """Energy of a step by engine and component, in joules. Multiplications and additions share one of the 8 colours."""
    rows = {engine.upper(): _merge_arithmetic(parts) for engine, parts in by_engine.items()}
    return _render_file(bar_chart(rows, "Energy of a training step", units.energy))


def _merge_arithmetic(parts: Mapping[str, float]) -> dict[str, float]:
    rest = {name: value for name, value in parts.items() if name not in ("multiply", "add")}
    return {"arithmetic": parts.get("multiply", 0.0) + parts.get("add", 0.0), **rest}


def draw_scatter(
    groups: Mapping[str, Sequence[tuple[float, float, str]]],
    x_unit: str,
    y_unit: str,
    label: str,
    line: Sequence[tuple[float, float]] = (),
) -> str:
    """Points on two logarithmic axes.

    Args:
        groups: points (x, y, name) by group; each group has a colour. x and y must be above 0. `groups` and `line`
            together need at least one point.
        x_unit: unit of x.
        y_unit: unit of y.
        label: title of the chart.
        line: points to join by a line.
    """
    coordinates = [(x, y) for group in groups.values() for x, y, _ in group] + list(line)
    x_axis = LogAxis.from_values([x for x, _ in coordinates], _LEFT, _WIDTH - _RIGHT, x_unit)
    y_axis = LogAxis.from_values([y for _, y in coordinates], _HEIGHT - _BOTTOM, _TOP, y_unit)
    legend = [(name, name_colour(index)) for index, name in enumerate(groups)]
    shapes = [*_draw_axes(x_axis, y_axis), Polyline([(x_axis(x), y_axis(y)) for x, y in line], name_colour(7))]
    shapes += [
        Dot(x_axis(x), y_axis(y), 3.5, colour, f"{name}: {units.si(x)} {x_unit}, {units.si(y)} {y_unit}")
        for group, colour in legend
        for x, y, name in groups[group]
    ]
    return _render_file(Chart(_WIDTH, _HEIGHT, label, shapes, legend))


def _draw_axes(x_axis: LogAxis, y_axis: LogAxis) -> list[Shape]:
    shapes = draw_grid_lines(y_axis.ticks(), y_axis, units.si, _LEFT, _WIDTH - _RIGHT)
    for value in x_axis.ticks():
        x, bottom = x_axis(value), _HEIGHT - _BOTTOM
        shapes += [GridLine(x, _TOP, x, bottom), Text(x, bottom + 16, units.si(value), "middle")]
    shapes.append(Text(_WIDTH - _RIGHT, _HEIGHT - 8, x_axis.unit, "end"))
    shapes.append(Text(14, _TOP, y_axis.unit, "end", is_vertical=True))
    return shapes


def _render_file(chart: Chart) -> str:
    """A complete SVG file with the chart, its colours and its legend."""
    entry_width = 8 + 7 * max((len(name) for name, _ in chart.legend), default=1) + 16
    columns = max(1, (chart.width - 20) // entry_width)
    legend: list[Shape] = []
    for index, (name, colour) in enumerate(chart.legend):
        row, column = divmod(index, columns)
        x, y = 10 + entry_width * column, chart.height + 6 + _LEGEND_ROW * row
        legend += [Rectangle(x, y, 10, 10, colour), Text(x + 15, y + 9, name)]
    height = chart.height + 8 + _LEGEND_ROW * math.ceil(len(chart.legend) / columns)
    return TEMPLATES.render("chart_file.svg", chart=chart, legend=legend, height=height, style=_read_style())


def _read_style() -> str:
    """The palette and the chart rules of the reports' style sheet."""
    palette, _, rest = read_style().partition("* {")
    kept = [
        line for line in rest.splitlines() if line.startswith(("svg text", "svg .grid", "svg poly", ".c0 ", ".c4 "))
    ]
    return palette + "\n".join(kept)
