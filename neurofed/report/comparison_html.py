"""The comparison of runs as an HTML page, from the data of `comparison`."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from neurofed import units
from neurofed.report import tables
from neurofed.report.charts import ChartLine, filter_drawable, line_chart
from neurofed.report.data import JsonObject
from neurofed.report.page import render_page
from neurofed.report.parts import Cell, Code, Figure, Styled, Table
from neurofed.report.seed_plot import draw_study
from neurofed.report.seed_tables import (
    build_group_tables,
    explain_columns,
    format_setting,
    has_means,
    list_group_remarks,
)
from neurofed.report.unfinished import UNFINISHED
from neurofed.scoring.best import get_score_title

Formatter = Callable[[float | None], str]

TOTAL_FORMATS: Final[Mapping[str, tuple[str, Formatter]]] = {
    "accuracy": ("accuracy", units.percent),
    "loss": ("loss", units.number),
    "spike_rate": ("firing rate, last round", units.percent),
    "bytes_up": ("bytes up", units.data),
    "bytes_down": ("bytes down", units.data),
    "energy_j": ("energy of the chips", units.energy),
    "link_j": ("energy of the links", units.energy),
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
    return render_page(
        "comparison.html",
        names=names,
        warnings=[data.get("cost_warning"), *list_group_remarks(data)],
        study=draw_study(data),
        groups=build_group_tables(data) if has_means(data) else None,
        group_caption=explain_columns(data),
        different=_build_settings_table(data["different"], names),
        figures=_draw_curves(data),
        totals=_build_run_table(build_total_rows(data), names),
        target=format_target(data),
        target_costs=_build_run_table(build_target_rows(data), names),
        same=_build_settings_table({name: [value] for name, value in data["same"].items()}, ["all runs"]),
        target_rule=data["target_rule"],
    )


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
    rows.append(("kept round", "", [str(run["kept_round"]) for run in runs]))
    title, show = get_score_title(headline), tables.get_metric_formatter(headline)
    rows.append((f"{title}, round 0", "measured", [show(run["initial"]) for run in runs]))
    if any(run["kept_round"] != run["rounds"] for run in runs):
        rows.append((f"{title}, last round", "measured", [show(run["last"]) for run in runs]))
    if headline not in TOTAL_FORMATS:
        rows.append((title, "measured", [show(run["value"]) for run in runs]))
    for own in dict.fromkeys(run["headline"] for run in runs):
        if own != headline and own not in TOTAL_FORMATS:
            scores = [run["score"] if run["headline"] == own else None for run in runs]
            rows.append((get_score_title(own), "measured", list(map(tables.get_metric_formatter(own), scores))))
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


def _draw_curves(data: JsonObject) -> list[Figure]:
    headline = data["headline"]
    show, on_axis = tables.get_metric_formatter(headline), tables.get_axis_formatter(headline)
    figures = []
    kinds: list[tuple[str, str, str, Callable[[float], str] | None]] = [
        ("round", "by round", "measured", None),
        ("energy_j", "by energy spent", "modelled", units.energy),
        ("bytes", "by bytes sent and received", "measured", units.data),
    ]
    for key, label, kind, across in kinds:
        lines = [_draw_line(run, key, index) for index, run in enumerate(data["runs"])]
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
        figures.append(Figure(title, kind, drawn))
    return figures


def _draw_line(run: JsonObject, key: str, colour: int) -> ChartLine:
    known = [point for point in run["curve"] if point[key] is not None and point[key] < 1e30]
    points = filter_drawable((point[key], point["value"]) for point in known)
    hollow = [point[key] for point in known if point.get(UNFINISHED)]
    kept = next((point[key] for point in known if point["round"] == run["kept_round"]), None)
    has_costs = any(x for x, _ in points)
    return ChartLine(run["name"], points if key == "round" or has_costs else [], colour, hollow, kept)


def _build_run_table(rows: Sequence[tuple[str, str, Sequence[str]]], runs: Sequence[str]) -> Table:
    cells: list[list[Cell]] = [
        [name, Styled(provenance, f"tag {provenance}") if provenance else "", *values]
        for name, provenance, values in rows
    ]
    return Table([(name, "") for name in ("", "", *runs)], cells)


def _build_settings_table(settings: Mapping[str, Sequence[Any]], runs: Sequence[str]) -> Table:
    rows: list[list[Cell]] = [
        [name, *(Code(format_setting(value)) for value in values)] for name, values in settings.items()
    ]
    return Table([(name, "") for name in ("", *runs)], rows)
