"""The dashboard's comparison of runs, with the figure and the tables of `neurofed compare`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from neurofed.report.comparison import compare_runs, read_simulation_options
from neurofed.report.data import JsonObject, report_data
from neurofed.report.page import TEMPLATES
from neurofed.report.seed_plot import draw_study
from neurofed.report.seed_tables import build_group_tables, explain_columns, has_means, list_group_remarks
from server.runs.run import Run

MAX_COMPARED: Final = 40


def compare_view(runs: Sequence[Run]) -> JsonObject:
    """The `charts` as SVG with their `legend` and `caption`, the runs of each group, `tables` of means, `remarks`."""
    reports = [report_data(run.snapshot) for run in runs]
    data = compare_runs(reports, [read_simulation_options(run.folder) for run in runs])
    figure = draw_study(data)
    tables = build_group_tables(data) if has_means(data) else ()
    return {
        **figure._asdict(),
        "legend": [
            (f"{words} {'Run' if len(group['runs']) == 1 else 'Runs'}: {', '.join(group['runs'])}.", colour)
            for (words, colour), group in zip(figure.legend, data["groups"], strict=True)
        ],
        "charts": [TEMPLATES.render("chart.svg", chart=chart) for chart in figure.charts],
        "groups": [group["runs"] for group in data["groups"]],
        "tables": [{"head": table.head, "rows": table.rows} for table in tables],
        "tables_caption": explain_columns(data) if tables else "",
        "remarks": list(filter(None, [*list_group_remarks(data), data["cost_warning"]])),
    }
