"""The comparison of runs as an HTML page, from the data of `comparison`. All text is escaped here."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from html import escape
from typing import Any, Final

from neurofed import metrics, units
from neurofed.report import tables
from neurofed.report.charts import ChartLine, filter_drawable, legend, line_chart
from neurofed.report.data import JsonObject
from neurofed.report.page import PROVENANCE_LEGEND, render_figure, render_page, render_section
from neurofed.report.seed_tables import GROUP_CAPTION, build_group_table, format_setting, has_means
from neurofed.report.tables import render_tag
from neurofed.scoring.best import get_score_title

Formatter = Callable[[float | None], str]

TOTAL_FORMATS: Final[Mapping[str, tuple[str, Formatter]]] = {
    "accuracy": ("accuracy", units.percent),
    "loss": ("loss", units.number),
    "spike_rate": ("firing rate, last round", units.percent),
    "bytes_up": ("bytes up", units.data),
    "bytes_down": ("bytes down", units.data),
    "energy_j": ("energy", units.energy),
    "dram_bytes": ("DRAM traffic", units.data),
    "cycles": ("chip cycles", units.count),
    "emulated_s": ("chip time", units.duration),
    "wall_s": ("wall time", units.duration),
}
"""Name and format of each total in `comparison`."""


def render_comparison(data: JsonObject) -> str:
    """Make the page of a comparison.

    Args:
        data: the result of `comparison`, also if it was read from JSON.

    Returns:
        A complete page.
    """
    names = [run["name"] for run in data["runs"]]
    head = (
        f'<header><div class="top"><h1>{len(names)} runs compared</h1></div>'
        f"<p>{' · '.join(map(escape, names))}</p></header>"
    )
    about = "Settings that are not listed here were the same in all runs."
    warning = data.get("cost_warning")
    parts = (
        head,
        f"<p><strong>{escape(warning)}</strong></p>" if warning else "",
        render_section("Means over seeds", GROUP_CAPTION, [], _render_groups(data)),
        render_section("Different settings", about, [], _render_settings(data["different"], names)),
        render_section("Quality and cost", "", _render_charts(data)),
        render_section("Totals", "All rounds of each run.", [], _render_run_columns(build_total_rows(data), data)),
        render_section(
            "Cost of the same quality", _describe_target(data), [], _render_run_columns(build_target_rows(data), data)
        ),
        render_section(
            "Same settings", "", [], _render_settings({k: [v] for k, v in data["same"].items()}, ["all runs"])
        ),
        _render_footer(data),
    )
    return render_page(" and ".join(names), parts)


def _render_groups(data: JsonObject) -> str:
    if not has_means(data):
        return ""
    head, rows = build_group_table(data)
    return tables.render_table(head, [list(map(escape, row)) for row in rows])


def build_target_rows(data: JsonObject) -> list[tuple[str, str, list[str]]]:
    """Rows about the value that all runs reached: name, source, and a text for each run."""
    target = data["target"]
    if target is None:
        return []
    rows: list[tuple[str, str, str, Formatter]] = [
        ("rounds until then", "counted", "round", units.count),
        ("energy until then", "modelled", "energy_j", units.energy),
        ("bytes until then", "measured", "bytes", units.data),
    ]
    return [(name, kind, [show(run[key]) for run in target["reached"]]) for name, kind, key, show in rows]


def build_total_rows(data: JsonObject) -> list[tuple[str, str, list[str]]]:
    """Rows of state, rounds, scores and costs, as for `build_target_rows`. Figures that no run has are left out."""
    headline, runs = data["headline"], data["runs"]
    rows = [(name, "", [str(run[name]) for run in runs]) for name in ("state", "rounds")]
    if headline not in (metrics.ACCURACY, metrics.LOSS):
        show = tables.get_metric_formatter(headline)
        rows.append((get_score_title(headline), "measured", [show(run["value"]) for run in runs]))
    for name, (label, show) in TOTAL_FORMATS.items():
        values = [run["final"][name] for run in runs]
        if any(value is not None for value in values):
            rows.append((label, data["provenance"][name], [show(value) for value in values]))
    return rows + _build_range_rows(data)


def _build_range_rows(data: JsonObject) -> list[tuple[str, str, list[str]]]:
    """The range of the workers' scores in each run; empty if no run has such scores."""
    ranges = [run.get("range") for run in data["runs"]]
    if not any(ranges):
        return []
    show = tables.get_metric_formatter(data["headline"])
    cells = [" to ".join(map(show, ends)) if ends else units.MISSING for ends in ranges]
    return [(f"{get_score_title(data['headline'])} of the workers", "measured", cells)]


def format_target(data: JsonObject) -> str:
    """The value that all runs reached, such as `accuracy 81.2 %`; empty if there is none."""
    target = data["target"]
    return f"{target['metric']} {tables.get_metric_formatter(target['metric'])(target['level'])}" if target else ""


def _describe_target(data: JsonObject) -> str:
    return f"The cost of each run until it first reached {format_target(data)}." if data["target"] else ""


def _render_charts(data: JsonObject) -> list[str]:
    headline = data["headline"]
    show, on_axis = tables.get_metric_formatter(headline), tables.get_axis_formatter(headline)
    charts: list[str] = []
    kinds: list[tuple[str, str, str, Callable[[float], str] | None]] = [
        ("round", "by round", "measured", None),
        ("energy_j", "by energy spent", "modelled", units.energy),
        ("bytes", "by bytes sent and received", "measured", units.data),
    ]
    for key, label, kind, across in kinds:
        lines = [ChartLine(run["name"], _get_curve_points(run, key)) for run in data["runs"]]
        if not any(line.points for line in lines):
            continue
        drawn = line_chart(
            [line for line in lines if line.points],
            f"{get_score_title(headline)} {label}",
            show,
            on_axis,
            across,
            ceiling=tables.get_axis_ceiling(headline),
        )
        title = f"{tables.format_heading(headline)} {label}"
        charts.append(render_figure(title, kind, drawn + legend([line.name for line in lines if line.points])))
    return charts


def _get_curve_points(run: JsonObject, key: str) -> list[tuple[float, float]]:
    known = [point for point in run["curve"] if point[key] is not None and point[key] < 1e30]
    points = filter_drawable((point[key], point["value"]) for point in known)
    return points if key == "round" or len(points) > 1 else []


def _render_run_columns(rows: Sequence[tuple[str, str, Sequence[str]]], data: JsonObject) -> str:
    head = [("", ""), ("", ""), *((run["name"], "") for run in data["runs"])]
    cells = [[escape(name), render_tag(kind), *map(escape, values)] for name, kind, values in rows]
    return tables.render_table(head, cells) if rows else ""


def _render_settings(values: Mapping[str, Sequence[Any]], names: Sequence[str]) -> str:
    rows = [
        [escape(name), *(f"<code>{escape(format_setting(value))}</code>" for value in each)]
        for name, each in values.items()
    ]
    return tables.render_table([("", ""), *((name, "") for name in names)], rows) if rows else ""


def _render_footer(data: JsonObject) -> str:
    return f"<footer>{PROVENANCE_LEGEND}<p>{escape(data['target_rule'].capitalize())}.</p></footer>"
