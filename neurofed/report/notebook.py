"""Results as HTML for the output of a notebook cell: parts of the report, with a style that stays inside them."""

from __future__ import annotations

import re
from collections.abc import Sequence

from neurofed import units
from neurofed.report.baselines_html import build_baseline_section
from neurofed.report.curves import draw_curves
from neurofed.report.data import JsonObject
from neurofed.report.gain import list_gain_lines
from neurofed.report.page import TEMPLATES, read_style
from neurofed.report.parts import Table
from neurofed.report.tables import get_metric_formatter
from neurofed.report.uncounted import describe_counted_share, describe_uncounted
from neurofed.scoring.best import get_score_title

_MAX_ROUNDS = 200


def render_tables(title: str, tables: Sequence[tuple[str, Table]], notes: Sequence[str]) -> str:
    """Tables with their captions, which may be empty, and notes below them."""
    return _render_cell("notebook.html", title=title, tables=tables, notes=notes)


def render_run(title: str, report: JsonObject) -> str:
    """The curves of a run, its baselines, and a table of its rounds."""
    notes = [report["reason"]] if report["reason"] else []
    notes += [*list_gain_lines(report["gain"]), *(burst["text"] for burst in report["bursts"][-1:])]
    if (share := report["counted_share"]) is not None:
        notes.append(describe_counted_share(share, report["uncounted_layers"]))
    if layers := report["uncounted_layers"]:
        notes.append(describe_uncounted(layers, workload=report["workload"]))
    return _render_cell(
        "notebook_run.html",
        title=title,
        warnings=report["warnings"],
        curves=draw_curves(report),
        baselines=build_baseline_section(report),
        rounds=_build_round_table(report),
        notes=notes,
    )


def _render_cell(name: str, /, **data: object) -> str:
    nested_style = re.sub(r"(?<![\w-])(:root|body) \{", "& {", read_style())
    return TEMPLATES.render(name, style=nested_style, **data)


def _build_round_table(report: JsonObject) -> Table:
    """The columns of the report's table that fit a cell, for the last rounds."""
    headline, show = report["headline"], get_metric_formatter(report["headline"])
    head = [
        ("round", ""),
        (get_score_title(headline), "measured"),
        ("training loss", "measured"),
        ("bytes up", "measured"),
    ]
    head += [("energy", "modelled"), ("DRAM", "modelled"), ("wall time", "measured")]
    rows = [
        [
            str(row["round"]),
            show(row["metrics"].get(headline)),
            units.number(row["train_loss"]),
            units.data(row["bytes_up"]),
            units.energy(row["energy_j"]),
            units.data(row["dram_bytes"]),
            units.duration(row["wall_s"]),
        ]
        for row in report["rounds"][-_MAX_ROUNDS:]
    ]
    return Table(head, rows, compact=True)
