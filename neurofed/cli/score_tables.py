"""Scores in the terminal: a run's summary, a classifier's scores by class, and its confusion matrix."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

import click
from rich import box
from rich.cells import cell_len, set_cell_size
from rich.console import Group, RenderableType
from rich.table import Table
from rich.text import Text

from neurofed import units
from neurofed.cli.console import TextConsole
from neurofed.events.summary import one_line
from neurofed.report.classes import MAX_NUMBERED, MISTAKES_SHOWN, sort_by_recall
from neurofed.report.data import report_data
from neurofed.report.lines import format_scores, format_warning
from neurofed.report.quality import assess_model, find_warnings
from neurofed.report.sites import format_site_table
from neurofed.report.summary import list_summary_lines
from neurofed.scoring.scores import Confusion, Scores
from neurofed.v1.monitor_pb2 import Snapshot

_NAME_CHARS, _HEAD_CHARS = 30, 56


def print_summary(snapshot: Snapshot, console: TextConsole | None = None) -> None:
    """Print the summary of a run, without its notes. In a pipe, each part is one line."""
    console = console or TextConsole()
    summary = report_data(snapshot)["summary"]
    headline, *lines = list_summary_lines(summary)
    warnings = [Text(f"warning: {_name_folder(warning['text'])}", "yellow") for warning in summary["warnings"]]
    for part in (Text(headline, "bold"), *map(Text, lines), *warnings, *map(Text, summary["advice"])):
        console.print(part, soft_wrap=not console.is_terminal)


def print_sites(summary: Mapping[str, Any]) -> None:
    """Print the result of `summarize_sites`. The cause of a missing score does not widen the columns."""
    console = TextConsole()
    titles, rows = format_site_table(summary)
    rows = [[one_line(cell, 500) for cell in row] for row in rows]
    widths = [max(cell_len(row[i]) for row in (titles, *rows) if i < len(row) - 1) for i in range(len(titles) - 1)]
    console.print(Text(f"{', '.join(summary['models'])} on the data {summary['data']!r}", "dim"), soft_wrap=True)
    for row in (titles, *rows):
        line = "  ".join(
            [*(set_cell_size(cell, width) for cell, width in zip(row[:-1], widths, strict=False)), row[-1]]
        )
        console.print(Text(line.rstrip(), "bold" if row is titles else ""), soft_wrap=True)
    warnings = [Text(f"warning: {one_line(warning['text'], 2000)}", "yellow") for warning in summary["warnings"]]
    for part in (*warnings, *(Text(one_line(note, 2000), "dim") for note in summary["notes"])):
        console.print(part, soft_wrap=not console.is_terminal)


def _name_folder(text: str) -> str:
    """The command that overrides a refusal needs the `--out` of the command that has trained the run."""
    from neurofed.cli.local_run import format_out

    context = click.get_current_context(silent=True)
    if context is None or not (out := context.params.get("out")):
        return text
    return re.sub(r"--use \d+(?=`)", lambda found: found[0] + format_out(out), text)


def render_scores(snapshot: Snapshot) -> list[RenderableType]:
    """The scores of a run's current model; empty if it is no classifier."""
    quality = assess_model(snapshot)
    if quality is None:
        return []
    return [
        Text(f"{quality.describe_source()}, measured:", "dim"),
        Text(format_scores(quality), "bold"),
        *([render_classes(quality.scores)] if quality.scores else []),
        *([Text(quality.remark, "dim")] if quality.remark else []),
    ]


def render_warnings(snapshot: Snapshot) -> list[Text]:
    """The warnings about a run's model."""
    return [Text(format_warning(warning), "yellow") for warning in find_warnings(snapshot)]


def render_classes(scores: Scores, max_rows: int | None = None) -> RenderableType:
    """Precision and recall by class, and the confusion matrix or, of many classes, the most frequent mistakes.

    Args:
        scores: without counts by class, nothing is shown.
        max_rows: show only so many classes, those with the lowest recall.
    """
    confusion = scores.confusion
    if confusion is None:
        return Group()
    rows = [row for _, row in sort_by_recall(confusion)][:max_rows]
    hidden = len(rows) < len(confusion.classes)
    table = _make_table(f"{len(rows)} worst of {len(confusion.classes)} classes" if hidden else "class")
    for head in ("examples", "precision", "recall"):
        table.add_column(head, justify="right", no_wrap=True)
    for row in rows:
        recall = Text(units.percent(row.recall), "red" if row.recall == 0 else "")
        table.add_row(_format_name(row.name), str(row.examples), units.percent(row.precision), recall)
    few = len(confusion.classes) <= MAX_NUMBERED
    return Group(table, _render_matrix(confusion) if few else _render_mistakes(confusion))


def _render_matrix(confusion: Confusion) -> Table:
    """If the names are too long for the heads of the columns, the classes get numbers."""
    names = confusion.classes
    numbered = sum(len(name) + 2 for name in names) > _HEAD_CHARS
    table = _make_table("true \\ predicted")
    for number, name in enumerate(names, 1):
        table.add_column(str(number) if numbered else _format_name(name), justify="right", no_wrap=True)
    for number, (name, row) in enumerate(zip(names, confusion.matrix, strict=True), 1):
        table.add_row(_format_name(f"{number} {name}" if numbered else name, 18), *map(str, row))
    return table


def _render_mistakes(confusion: Confusion) -> RenderableType:
    table = _make_table("most frequent mistakes")
    table.add_column("predicted", no_wrap=True)
    table.add_column("examples", justify="right", no_wrap=True)
    for (true, predicted), count in confusion.mistakes[:MISTAKES_SHOWN]:
        table.add_row(_format_name(confusion.classes[true]), _format_name(confusion.classes[predicted]), str(count))
    return table if table.rows else Group()


def _make_table(first_head: str) -> Table:
    table = Table(box=box.SIMPLE_HEAD, pad_edge=False, padding=(0, 1, 0, 0))
    table.add_column(first_head, no_wrap=True)
    return table


def _format_name(name: str, limit: int = _NAME_CHARS) -> Text:
    return Text(one_line(name, limit))
