"""A run's main score and its losses by round, for the report and for notebooks."""

from __future__ import annotations

from typing import NamedTuple

from neurofed import metrics, units
from neurofed.events.summary import EVALUATED_BY_WORKERS
from neurofed.report import tables
from neurofed.report.charts import ChartLine, filter_drawable, line_chart
from neurofed.report.data import JsonObject
from neurofed.report.own_data import score_range
from neurofed.report.parts import Figure
from neurofed.report.unfinished import UNFINISHED
from neurofed.scoring.best import DECIBEL_SCORES, get_score_title


class Curves(NamedTuple):
    """The charts, and what they show."""

    about: str
    figures: list[Figure]


def draw_curves(report: JsonObject) -> Curves:
    """A chart of the main score, and one or two of the losses."""
    headline = report["headline"]
    title = get_score_title(headline)
    start = report["initial"]["metrics"]
    tested = [{"round": 0, "metrics": start}, *report["rounds"]]
    quality = filter_drawable((row["round"], row["metrics"].get(headline)) for row in tested)
    test_loss = filter_drawable((row["round"], row["metrics"].get(metrics.LOSS)) for row in tested)
    train_loss = filter_drawable((row["round"], row["train_loss"]) for row in report["rounds"])
    by_workers = report["final"].get("evaluated_by") == EVALUATED_BY_WORKERS
    tested_on = "held-out examples" if by_workers else "test"
    losses = [ChartLine(name, line) for name, line in ((tested_on, test_loss), ("training", train_loss)) if line]
    figures = []
    if quality:
        ranges = [(row["round"], score_range(row["metrics"], headline) or ()) for row in tested]
        spread = [
            (float(round_number), *ends) for round_number, ends in ranges if len(filter_drawable(enumerate(ends))) == 2
        ]
        show, on_axis = tables.get_metric_formatter(headline), tables.get_axis_formatter(headline)
        balanced = filter_drawable((row["round"], row["metrics"].get(metrics.BALANCED_ACCURACY)) for row in tested)
        lines = [ChartLine(title, quality), *([ChartLine("balanced accuracy", balanced)] if balanced else [])]
        for name in metrics.REFERENCES:
            if points := filter_drawable((row["round"], row["metrics"].get(f"{headline}/{name}")) for row in tested):
                lines.append(ChartLine(name, points))
        unfinished = {row["round"] for row in report["rounds"] if row.get(UNFINISHED)}
        if points := [point for point in quality if point[0] in unfinished]:
            lines.append(ChartLine("before the final head refit", points))
        ceiling = tables.get_axis_ceiling(headline)
        chart = line_chart(lines, f"{title} by round", show, on_axis, band=spread, ceiling=ceiling)
        figures.append(Figure(f"{tables.format_heading(headline)} by round", "measured", chart))
    # Interpolation trains on another quantity than it is tested on, and so did older upscalers
    for group in filter(None, [[line] for line in losses] if headline in DECIBEL_SCORES else [losses]):
        chart = line_chart(group, "loss by round", units.number, tables.get_axis_formatter(metrics.LOSS))
        figures.append(Figure("Loss by round", "measured", chart))
    about = f"The global model on {name_test_data(by_workers)} after each round"
    about += ": the mean over the workers." if by_workers else "; round 0 is the initial model."
    if any(score_range(row["metrics"], headline) for row in tested):
        about += f" The band shows the range of the workers' {title} on their held-out examples."
    if best := report.get("best"):
        about += f" {best['text']}."
    return Curves(about, figures)


def name_test_data(by_workers: bool) -> str:
    """The data on which a run's models are scored, in words."""
    return "the workers' held-out examples" if by_workers else "the test data"
