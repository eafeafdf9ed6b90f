"""The section of the HTML report that compares the federation with its baselines."""

from __future__ import annotations

import functools
from typing import NamedTuple

from neurofed import units
from neurofed.events.summary import EVALUATED_BY_WORKERS
from neurofed.report.baselines import FEDERATED, POOLED, name_model
from neurofed.report.charts import ChartLine, filter_drawable, line_chart, name_colour
from neurofed.report.data import JsonObject
from neurofed.report.parts import Figure, Table
from neurofed.report.tables import get_axis_ceiling, get_axis_formatter
from neurofed.scoring.best import format_score

_COLOURS, _ALONE_COLOUR = {FEDERATED: 0, POOLED: 1}, 7


class BaselineSection(NamedTuple):
    """The result in a sentence, the federated curve over those of the baselines, their scores, and the method."""

    verdict: str
    figure: Figure | None
    scores: Table
    method: str


def build_baseline_section(report: JsonObject) -> BaselineSection | None:
    """None if the run has no baselines."""
    baselines = report.get("baselines")
    if not baselines:
        return None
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
    figure = _draw_curves(baselines, report["initial"]["metrics"])
    return BaselineSection(baselines["verdict"], figure, _build_score_table(baselines), method)


def _draw_curves(baselines: JsonObject, initial: JsonObject) -> Figure | None:
    score = baselines["score"]
    lines = [
        ChartLine(name_model(model["name"]), points, _COLOURS.get(model["name"], _ALONE_COLOUR))
        for model in reversed(baselines["models"])  # the federated curve is drawn over the others
        if (points := filter_drawable([(0, initial.get(score)), *model["curve"]]))
    ]
    if not lines:
        return None
    label, show = f"{score} of the federation and its baselines", functools.partial(format_score, score)
    chart = line_chart(lines, label, show, get_axis_formatter(score), ceiling=get_axis_ceiling(score))
    names = {**_COLOURS, "each worker alone": _ALONE_COLOUR}
    legend = [(name, name_colour(colour)) for name, colour in names.items()]
    return Figure(f"{score.capitalize()} by round", "measured", chart._replace(legend=legend))


def _build_score_table(baselines: JsonObject) -> Table:
    score = baselines["score"]
    rows = [
        [name_model(model["name"]), units.count(model["steps"]), format_score(score, model["score"])]
        for model in baselines["models"]
    ]
    return Table([("model", ""), ("steps", "counted"), (score, "measured")], rows, compact=True)
