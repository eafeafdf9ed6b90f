"""The figure of a study: each group's score against its energy and its traffic, with the spread of its seeds."""

from __future__ import annotations

import re
import textwrap
from collections.abc import Callable
from typing import Final, NamedTuple

from neurofed import units
from neurofed.events.summary import one_line
from neurofed.report import tables
from neurofed.report.charts import Spread, name_colour, scatter_chart
from neurofed.report.data import JsonObject
from neurofed.report.page import TEMPLATES, read_style
from neurofed.report.seed_groups import read_figure
from neurofed.report.seed_tables import format_kept_rounds, format_spread, name_groups
from neurofed.report.shapes import Chart, Rectangle, Shape, Text
from neurofed.scoring.best import DECIBEL_SCORES, get_score_title

_CAPTION: Final = (
    "Each dot is the model that one run has kept. A hollow dot is a model of round 0. The square is the mean of the "
    "seeds, and the bars are their sample standard deviation. The traffic leaves out the files of backbones."
)
_COSTS: Final[dict[str, tuple[str, Callable[[float | None], str]]]] = {
    "energy_j": ("energy of the run (modelled)", units.energy),
    "bytes": ("traffic of the run (measured)", units.data),
}
_FILE_WIDTH, _PANEL_WIDTH, _LINE_HEIGHT, _LINE_CHARS = 820, 410, 16, 108


class StudyFigure(NamedTuple):
    """The charts that have points, the description of each group with its colour's class, and what the marks mean."""

    charts: list[Chart]
    legend: list[tuple[str, str]]
    caption: str


def draw_study(data: JsonObject) -> StudyFigure:
    """The figure of a result of `compare_runs`. The groups are numbered, so that it also works without colours."""
    headline = data["headline"]
    title, show = one_line(f"{get_score_title(headline)} (measured)"), tables.get_metric_formatter(headline)
    if headline in DECIBEL_SCORES:
        title = f"{tables.format_heading(headline)} (measured)"
    on_axis, ceiling = tables.get_axis_formatter(headline), tables.get_axis_ceiling(headline)
    charts = [
        scatter_chart(spreads, (cost_title, title), show_cost, on_axis, ceiling)
        for cost, (cost_title, show_cost) in _COSTS.items()
        if (spreads := _list_spreads(data, cost))
    ]
    legend = [
        (one_line(f"{index + 1}: {name}. {_describe_group(group, show)}", 1000), name_colour(index))
        for index, (name, group) in enumerate(zip(name_groups(data), data["groups"], strict=True))
    ]
    return StudyFigure(charts, legend, _CAPTION if charts else "These runs have no score in common.")


def draw_plot(data: JsonObject) -> str:
    """The figure as an SVG file. Its colours are plain values, because programs for papers know no CSS variables."""
    figure = draw_study(data)
    y = max((chart.height for chart in figure.charts), default=0) + 2 * _LINE_HEIGHT
    shapes: list[Shape] = []
    for text, colour in (*figure.legend, (figure.caption, "")):
        if colour:
            shapes.append(Rectangle(12, y - 9, 10, 10, colour))
        for line in textwrap.wrap(text, _LINE_CHARS):
            shapes.append(Text(28, y, line, css_class="value" if colour else ""))
            y += _LINE_HEIGHT
        y += 4
    light_theme = read_style().partition("}")[0]
    colours = dict(re.findall(r"--(\w+): (#\w+);", light_theme))
    sizes = {"width": _FILE_WIDTH, "height": y, "panel_width": _PANEL_WIDTH}
    return TEMPLATES.render("seed_plot.svg", figure=figure, below=shapes, colours=colours, **sizes)


def _list_spreads(data: JsonObject, cost: str) -> list[Spread]:
    runs = {run["name"]: run for run in data["runs"]}
    show = tables.get_metric_formatter(data["headline"])
    spreads = []
    for index, group in enumerate(data["groups"]):
        mean, deviation = group["mean"], group["deviation"]
        if mean[cost] is None or mean["value"] is None:
            continue
        points = [
            (
                read_figure(run, cost) or 0.0,
                run["value"],
                one_line(f"{run['name']}, round {run['kept_round']}: {show(run['value'])}"),
                not run["kept_round"],
            )
            for run in map(runs.__getitem__, group["runs"])
        ]
        spread = deviation[cost] or 0.0, deviation["value"] or 0.0
        spreads.append(Spread(str(index + 1), index, (mean[cost], mean["value"]), spread, points))
    return spreads


def _describe_group(group: JsonObject, show: Callable[[float | None], str]) -> str:
    seeds = units.format_quantity(len(group["seeds"]), "seed")
    text = f"{format_spread(group, 'value', show)} with {seeds}. Kept round: {format_kept_rounds(group)}."
    for name, figure in (("Round 0", "initial"), ("Last round", "last")):
        if group["mean"][figure] is not None:
            text += f" {name}: {show(group['mean'][figure])}."
    if group["mean"]["energy_j"] is None:
        text += " Its energy is not known."
    return text
