"""The groups of a comparison as a table, as CSV and as a plot."""

from __future__ import annotations

import csv
import io
import json
import textwrap
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from neurofed import units
from neurofed.events.summary import one_line
from neurofed.report import tables
from neurofed.report.data import JsonObject
from neurofed.report.page import TEMPLATES
from neurofed.report.seed_groups import GROUP_FIGURES
from neurofed.report.shapes import Text
from neurofed.scoring.best import get_score_title

GROUP_CAPTION: Final = "Mean ± sample standard deviation of the runs that differ only in their seed."
_LABEL_CHARS: Final = 32
_LABEL_WIDTH, _PANEL_WIDTH, _BAR_WIDTH = 240, 210, 180
_TOP, _LINE_HEIGHT, _MIN_ROW_HEIGHT = 34, 14, 46


class _Column(NamedTuple):
    figure: str
    title: str
    provenance: str
    show: Callable[[float | None], str]
    colour: str

    def format_cell(self, group: JsonObject) -> str:
        mean, deviation = group["mean"][self.figure], group["deviation"][self.figure]
        return self.show(mean) if deviation is None else f"{self.show(mean)} ± {self.show(deviation)}"


class _Bar(NamedTuple):
    """A group's mean and its standard deviation, in pixels."""

    label: Text
    y: float
    length: float
    deviation: float


class _Panel(NamedTuple):
    title: Text
    zero: float
    colour: str
    bars: list[_Bar]


def format_setting(value: object) -> str:
    """A value of a run's settings as text."""
    if isinstance(value, list):
        return ", ".join(map(str, value))
    if value is None or isinstance(value, str):
        return value or units.MISSING
    return json.dumps(value, ensure_ascii=False)


def has_means(data: JsonObject) -> bool:
    """Whether a group of the comparison has several runs."""
    return any(len(group["runs"]) > 1 for group in data.get("groups", ()))


def build_group_table(data: JsonObject) -> tuple[list[tuple[str, str]], list[list[str]]]:
    """The name and the source of each column, and a row of plain text for each group."""
    columns = _list_columns(data)
    head = [("settings", ""), ("seeds", ""), *((column.title, column.provenance) for column in columns)]
    rows = [
        [_name_group(group), str(len(group["seeds"])), *(column.format_cell(group) for column in columns)]
        for group in data["groups"]
    ]
    return head, rows


def format_csv(data: JsonObject) -> str:
    """A row for each group, with numbers that are not rounded. Unknown values are empty."""
    figures = [data["headline"] if name == "value" else name for name in GROUP_FIGURES]
    head = [f"{figure}_{statistic}" for figure in figures for statistic in ("mean", "std")]
    text = io.StringIO()
    writer = csv.writer(text, lineterminator="\n")
    writer.writerow([*data["groups"][0]["settings"], "seeds", *head, "runs"])
    for group in data["groups"]:
        settings = ["" if value in (None, "") else format_setting(value) for value in group["settings"].values()]
        numbers = [group[statistic][name] for name in GROUP_FIGURES for statistic in ("mean", "deviation")]
        writer.writerow([*settings, len(group["seeds"]), *numbers, " ".join(group["runs"])])
    return text.getvalue()


def draw_plot(data: JsonObject) -> str:
    """An SVG file that needs no style sheet: for each figure, the groups' means as bars from zero, with error bars."""
    groups = data["groups"]
    columns = [one for one in _list_columns(data) if any(group["mean"][one.figure] is not None for group in groups)]
    labels = [textwrap.wrap(f"{_name_group(group)} (n={len(group['seeds'])})", _LABEL_CHARS) for group in groups]
    row_height = max(_MIN_ROW_HEIGHT, _LINE_HEIGHT * (max(map(len, labels)) + 1))
    middles = [_TOP + row_height * (row + 0.5) for row in range(len(groups))]
    texts = [
        _make_text(10, middle + _LINE_HEIGHT * (index + 0.8 - len(lines) / 2), line)
        for middle, lines in zip(middles, labels, strict=True)
        for index, line in enumerate(lines)
    ]
    panels = [
        _draw_panel(one, groups, _LABEL_WIDTH + index * _PANEL_WIDTH, middles) for index, one in enumerate(columns)
    ]
    width = _LABEL_WIDTH + max(2, len(columns)) * _PANEL_WIDTH
    height = _TOP + len(groups) * row_height + 30
    caption = _make_text(10, height - 10, GROUP_CAPTION)
    return TEMPLATES.render("seed_plot.svg", width=width, height=height, labels=texts, panels=panels, caption=caption)


def _draw_panel(column: _Column, groups: Sequence[JsonObject], left: float, middles: Sequence[float]) -> _Panel:
    values = [(group["mean"][column.figure] or 0, group["deviation"][column.figure] or 0) for group in groups]
    low = min(0, *(mean - deviation for mean, deviation in values))
    high = max(0, *(mean + deviation for mean, deviation in values))
    scale = _BAR_WIDTH / (high - low or 1)
    bars = [
        _Bar(_make_text(left, y - 5, column.format_cell(group)), y + 7, mean * scale, deviation * scale)
        for group, (mean, deviation), y in zip(groups, values, middles, strict=True)
    ]
    title = _make_text(left, 22, f"{column.title} ({column.provenance})")
    return _Panel(title, left - low * scale, column.colour, bars)


def _make_text(x: float, y: float, text: str) -> Text:
    return Text(x, y, one_line(text))


def _list_columns(data: JsonObject) -> list[_Column]:
    headline = data["headline"]
    return [
        _Column("value", get_score_title(headline), "measured", tables.get_metric_formatter(headline), "#56b4e9"),
        _Column("bytes", "traffic", data["provenance"]["bytes_up"], units.data, "#e69f00"),
        _Column("energy_j", "energy", data["provenance"]["energy_j"], units.energy, "#4dbb9d"),
    ]


def _name_group(group: JsonObject) -> str:
    given = {name.removeprefix("settings."): value for name, value in group["settings"].items() if value is not None}
    text = ", ".join(f"{name}={format_setting(value)}" for name, value in given.items())
    return text or ("defaults" if group["settings"] else "all runs")
