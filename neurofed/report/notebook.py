"""Results as HTML for the output of a notebook cell: parts of the report, with a style that stays inside them."""

from __future__ import annotations

import re
from collections.abc import Iterable
from html import escape

from neurofed import units
from neurofed.report import tables
from neurofed.report.baselines_html import render_baselines
from neurofed.report.classes import render_warnings
from neurofed.report.data import JsonObject
from neurofed.report.gain import list_gain_lines
from neurofed.report.html import render_curves
from neurofed.report.page import read_style, render_section
from neurofed.report.uncounted import describe_counted_share, describe_uncounted
from neurofed.scoring.best import get_score_title

_CELL_STYLE = (
    "& { max-width: 960px; margin: 0; padding: 14px 18px; border-radius: 10px; } h2 { margin: 22px 0 4px; } "
    ".sheet { max-height: 420px; overflow-y: auto; } table { margin: 0; table-layout: auto; color: inherit; } "
    "&& tbody tr { background: none; }"
)
_MAX_ROUNDS = 200


def render_in_notebook(title: str, parts: Iterable[str], notes: Iterable[str] = ()) -> str:
    """The output of a cell.

    Args:
        title: plain text.
        parts: HTML.
        notes: plain text below them.
    """
    style = re.sub(r"(?<![\w-])(:root|body) \{", "& {", read_style())
    remarks = "".join(f'<p class="key">{escape(note[:1].upper() + note[1:])}</p>' for note in notes)
    return (
        f'<div class="neurofed"><style>.neurofed {{\n{style}{_CELL_STYLE}\n}}</style>\n'
        f"<p><b>{escape(title)}</b></p>{''.join(parts)}{remarks}</div>"
    )


def render_run(title: str, report: JsonObject) -> str:
    """The curves of a run, its baselines, and a table of its rounds."""
    notes = [report["reason"]] if report["reason"] else []
    notes += [*list_gain_lines(report["gain"]), *(burst["text"] for burst in report["bursts"][-1:])]
    if (share := report["counted_share"]) is not None:
        notes.append(describe_counted_share(share, report["uncounted_layers"]))
    if layers := report["uncounted_layers"]:
        notes.append(describe_uncounted(layers, workload=report["workload"]))
    parts = [
        render_warnings(warning["text"] for warning in report["warnings"]),
        render_curves(report),
        render_baselines(report),
        render_section("Rounds", "", [], _render_rounds(report)),
    ]
    return render_in_notebook(title, parts, notes)


def _render_rounds(report: JsonObject) -> str:
    """The columns of the report's table that fit a cell, for the last rounds."""
    headline, show = report["headline"], tables.get_metric_formatter(report["headline"])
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
    return tables.render_table(head, rows, compact=True) if rows else ""
