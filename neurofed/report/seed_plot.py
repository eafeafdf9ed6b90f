"""The figures of a study: each group's score by round and against its costs, and the classes of the clients."""

from __future__ import annotations

import re
import textwrap
from collections.abc import Callable
from typing import Final, NamedTuple

from neurofed import units
from neurofed.errors import ConfigError
from neurofed.events.summary import one_line
from neurofed.report import tables
from neurofed.report.charts import MeanCurve, Spread, band_chart, count_matrix, name_colour, name_line, scatter_chart
from neurofed.report.data import JsonObject
from neurofed.report.page import TEMPLATES, read_style
from neurofed.report.seed_groups import DATA_FACTS, read_figure
from neurofed.report.seed_tables import (
    format_kept_rounds,
    format_spread,
    has_means,
    join_settings,
    list_naming_settings,
    name_groups,
)
from neurofed.report.shapes import Chart, Polyline, Rectangle, Shape, Text
from neurofed.scoring.best import DECIBEL_SCORES, get_score_title

_CAPTION: Final = (
    "Each dot is the model that one run has kept. A hollow dot is a model of round 0. The square is the mean of the "
    "seeds, and the bars are their sample standard deviation. The traffic leaves out the files of backbones."
)
_NO_SCORE: Final = "These runs have no score in common."
_COSTS: Final[dict[str, tuple[str, Callable[[float | None], str]]]] = {
    "total_j": ("energy of the chips and links (modelled)", units.energy),
    "energy_j": ("energy of the chips (modelled)", units.energy),
    "bytes": ("traffic of the run (measured)", units.data),
}
_DIVIDING_SETTINGS: Final = (
    "workload",
    "workers",
    "data",
    "folder",
    "partition",
    "alpha",
    "classes_per_worker",
    *DATA_FACTS,
)
"""These decide which examples a client has. Groups that differ in them are drawn in different panels."""
_PANEL_WIDTH, _PANELS_IN_ROW, _LINE_HEIGHT, _PANEL_CHARS = 410, 2, 16, 54


class StudyFigure(NamedTuple):
    """The charts that have points, the description of each group with its colour's class, and what the marks mean."""

    charts: list[Chart]
    legend: list[tuple[str, str]]
    caption: str


def draw_study(data: JsonObject) -> StudyFigure:
    """The figure of a result of `compare_runs`. The groups are numbered, so that it also works without colours."""
    headline = data["headline"]
    title = _name_axis(headline)
    on_axis, ceiling = tables.get_axis_formatter(headline), tables.get_axis_ceiling(headline)
    means = [group["mean"] for group in data["groups"]]
    knows_links = all(mean["total_j"] is not None for mean in means if mean["energy_j"] is not None)
    charts = [
        scatter_chart(spreads, (cost_title, title), show_cost, on_axis, ceiling)
        for cost, (cost_title, show_cost) in _COSTS.items()
        if cost != ("energy_j" if knows_links else "total_j") and (spreads := _list_spreads(data, cost))
    ]
    legend = [
        (one_line(f"{index + 1}: {name}. {_describe_group(group, headline)}", 1000), name_colour(index))
        for index, (name, group) in enumerate(zip(name_groups(data), data["groups"], strict=True))
    ]
    return StudyFigure(charts, legend, _CAPTION if charts else _NO_SCORE)


def draw_plot(data: JsonObject) -> str:
    """The score against the costs, as an SVG file."""
    return _render(draw_study(data))


def draw_curves(data: JsonObject) -> str:
    """The score by round, as an SVG file. A method has the same colour in all panels."""
    panels: dict[str, list[MeanCurve]] = {}
    colours: dict[str, int] = {}
    for (division, method), group in zip(_split_names(data), data["groups"], strict=True):
        if points := [(point["round"], point["mean"], point["deviation"] or 0.0) for point in group["curve"]]:
            panels.setdefault(division, []).append(MeanCurve(colours.setdefault(method, len(colours)), points))
    if not panels:
        return _render(StudyFigure([], [], _NO_SCORE))
    headline = data["headline"]
    on_axis, ceiling = tables.get_axis_formatter(headline), tables.get_axis_ceiling(headline)
    points = [point for curves in panels.values() for curve in curves for point in curve.points]
    lowest = min(y - spread if y < 0 else max(0.0, y - spread) for _, y, spread in points)
    shown = lowest, max(max(y, min(ceiling, y + spread)) for _, y, spread in points)
    charts = [
        band_chart(curves, (one_line(title, _PANEL_CHARS), _name_axis(headline)), on_axis, shown, ceiling)
        for title, curves in panels.items()
    ]
    legend = [(one_line(method, 1000), name_line(colour)) for method, colour in colours.items() if method]
    caption = "Mean ± sample standard deviation of the seeds." if has_means(data) else ""
    return _render(StudyFigure(charts, legend, caption))


def knows_classes(data: JsonObject) -> bool:
    """Whether a run has recorded the classes of its clients."""
    return any(run["client_classes"] for run in data["runs"])


def draw_classes(data: JsonObject) -> str:
    """The clients' classes in the first run of each group, as an SVG file. Groups that agree in them share a panel.

    Raises:
        ConfigError: if no run has recorded them.
    """
    if not knows_classes(data):
        raise ConfigError(
            "no run has recorded the classes of its clients: that needs a classifier without differential privacy, "
            "and on local data workers with `--data-tells counts` and no secure aggregation"
        )
    runs = {run["name"]: run for run in data["runs"]}
    drawn, charts = list[JsonObject](), list[Chart]()
    for (division, _), group in zip(_split_names(data), data["groups"], strict=True):
        run = next((runs[name] for name in group["runs"] if runs[name]["client_classes"]), None)
        if run and (counted := run["client_classes"]) not in drawn:
            drawn.append(counted)
            rows = [(one_line(client["name"]), client["examples"]) for client in counted["clients"]]
            title = one_line(", ".join(filter(None, [division, f"seed {run['seed']}"])), _PANEL_CHARS)
            charts.append(count_matrix(rows, list(map(one_line, counted["classes"])), title))
    return _render(StudyFigure(charts, [], "Examples of each client and class (counted)."))


def _split_names(data: JsonObject) -> list[tuple[str, str]]:
    """For each group, its settings that divide the data, and its others."""
    return [
        (
            join_settings({name: value for name, value in settings.items() if name in _DIVIDING_SETTINGS}),
            join_settings({name: value for name, value in settings.items() if name not in _DIVIDING_SETTINGS}),
        )
        for settings in list_naming_settings(data)
    ]


def _name_axis(headline: str) -> str:
    name = tables.format_heading(headline) if headline in DECIBEL_SCORES else get_score_title(headline)
    return one_line(f"{name} (measured)")


def _render(figure: StudyFigure) -> str:
    """The file's colours are plain values, because programs for papers know no CSS variables."""
    places, y = [], 8
    for first in range(0, len(figure.charts), _PANELS_IN_ROW):
        row = figure.charts[first : first + _PANELS_IN_ROW]
        places += [(6 + column * _PANEL_WIDTH, y) for column in range(len(row))]
        y += max(chart.height for chart in row) + 8
    y += _LINE_HEIGHT
    panels = min(len(figure.charts), _PANELS_IN_ROW) or _PANELS_IN_ROW
    shapes: list[Shape] = []
    for text, colour in (*figure.legend, (figure.caption, "")):
        if "curve" in colour:
            shapes.append(Polyline([(6, y - 4), (23, y - 4)], colour))
        elif colour:
            shapes.append(Rectangle(12, y - 9, 10, 10, colour))
        for line in textwrap.wrap(text, panels * _PANEL_CHARS):
            shapes.append(Text(28, y, line, css_class="value" if colour else ""))
            y += _LINE_HEIGHT
        y += 4
    light_theme = read_style().partition("}")[0]
    colours = dict(re.findall(r"--(\w+): (#\w+);", light_theme))
    sizes = {"width": panels * _PANEL_WIDTH, "height": y, "places": places}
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


def _describe_group(group: JsonObject, headline: str) -> str:
    score, show = get_score_title(headline), tables.get_metric_formatter(headline)
    if group["mean"]["value"] is None:
        return f"It has no {score}, and is not drawn."
    seeds = units.format_quantity(len(group["seeds"]), "seed")
    text = (
        f"The {score} is {format_spread(group, 'value', show)} with {seeds}. Kept round: {format_kept_rounds(group)}."
    )
    for name, figure in (("Round 0", "initial"), ("Last round", "last")):
        if group["mean"][figure] is not None:
            text += f" {name}: {show(group['mean'][figure])}."
    if group["mean"]["energy_j"] is None:
        text += " Its energy is not known."
    return text
