"""The section of the HTML report that compares the federation with its baselines."""

from __future__ import annotations

import functools
from html import escape

from neurofed import units
from neurofed.events.summary import EVALUATED_BY_WORKERS
from neurofed.report.baselines import FEDERATED, POOLED, name_model
from neurofed.report.charts import ChartLine, filter_drawable, line_chart
from neurofed.report.data import JsonObject
from neurofed.report.page import render_figure, render_section
from neurofed.report.tables import get_axis_ceiling, get_axis_formatter, render_table
from neurofed.scoring.best import format_score

_COLOURS, _ALONE_COLOUR = {FEDERATED: 0, POOLED: 1}, 7


def render_baselines(report: JsonObject) -> str:
    """The verdict, the federated curve over those of the baselines, and a table. Empty without baselines."""
    baselines = report.get("baselines")
    if not baselines:
        return ""
    by_workers = report["final"]["evaluated_by"] == EVALUATED_BY_WORKERS
    tested_on = "the held-out examples of all workers" if by_workers else "the same test data"
    method = f"All models start from the same weights, and are scored on {tested_on}. "
    if baselines.get("equal_steps"):
        method += (
            "A baseline may take as many steps as all workers together. Validation or held-out examples choose its "
            "model, and stop it when it no longer improves; without any, its last model counts."
        )
    else:
        method += (
            "A worker alone took as many steps as it did in the federation, and the pooled model as many as all "
            "workers together. The models of the last round count."
        )
    if by_workers and report["spec"]["selection"] not in ("", "all"):
        method += " The federated curve has only the scores of each round's workers."
    figures = [_render_chart(baselines, report["initial"]["metrics"]), f"<div>{_render_scores(baselines)}</div>"]
    more = f'<p class="key">{escape(method)}</p>'
    return render_section("Federated, alone and pooled", baselines["verdict"], filter(None, figures), more)


def _render_chart(baselines: JsonObject, initial: JsonObject) -> str:
    score = baselines["score"]
    lines = [
        ChartLine(name_model(model["name"]), points, _COLOURS.get(model["name"], _ALONE_COLOUR))
        for model in reversed(baselines["models"])  # the federated curve is drawn over the others
        if (points := filter_drawable([(0, initial.get(score)), *model["curve"]]))
    ]
    if not lines:
        return ""
    label, show = f"{score} of the federation and its baselines", functools.partial(format_score, score)
    chart = line_chart(lines, label, show, get_axis_formatter(score), ceiling=get_axis_ceiling(score))
    names = {**_COLOURS, "each worker alone": _ALONE_COLOUR}
    legend = "".join(f'<li class="c{colour}">{name}</li>' for name, colour in names.items())
    return render_figure(f"{score.capitalize()} by round", "measured", f'{chart}<ul class="legend">{legend}</ul>')


def _render_scores(baselines: JsonObject) -> str:
    score = baselines["score"]
    rows = [
        [escape(name_model(model["name"])), units.count(model["steps"]), format_score(score, model["score"])]
        for model in baselines["models"]
    ]
    return render_table([("model", ""), ("steps", "counted"), (score, "measured")], rows, compact=True)
