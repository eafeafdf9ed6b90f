"""Tables of the report's HTML page."""

from __future__ import annotations

import json
import math
from collections.abc import Callable, Sequence
from functools import partial
from html import escape
from typing import Final

from neurofed import metrics, units
from neurofed.events.summary import WORKER_SYMBOLS
from neurofed.report.charts import sparkline
from neurofed.report.data import JsonObject
from neurofed.report.links import PHASES
from neurofed.scoring.best import DECIBEL_SCORES, format_score, get_score_title

_TEXT_CELL: Final = ' class="text"'
_MAX_MEDIUM_COLUMNS: Final = 7
_FRACTIONS: Final = (metrics.ACCURACY, metrics.BALANCED_ACCURACY)
_COST_COLUMNS: Final = [
    ("bytes up", "measured"),
    ("bytes down", "measured"),
    ("energy", "modelled"),
    ("DRAM", "modelled"),
    ("cycles", "modelled"),
    ("chip time", "modelled"),
]


def render_tag(provenance: str) -> str:
    """The mark for the source of a figure."""
    return f'<span class="tag {escape(provenance)}">{escape(provenance)}</span>' if provenance else ""


def get_metric_formatter(name: str) -> Callable[[float | None], str]:
    """The format of a metric: accuracy in percent, PSNR in dB, others as plain numbers."""
    return partial(format_score, name)


def format_heading(name: str, *, unit: bool = True) -> str:
    """A metric at the start of a sentence, or with its unit above a chart."""
    title = get_score_title(name)
    return title[:1].upper() + title[1:] + (" in dB" if unit and name in DECIBEL_SCORES else "")


def get_axis_formatter(name: str) -> Callable[[float], str]:
    """The format of a metric beside an axis."""
    return (lambda value: f"{100 * value:.4g} %") if name in _FRACTIONS else (lambda value: f"{value:.4g}")


def get_axis_ceiling(name: str) -> float:
    """The value that the axis of a metric never goes past."""
    return 1.0 if name in _FRACTIONS else math.inf


def render_layers(report: JsonObject) -> str:
    """Firing rate and gradient density of each layer, with a small chart over the rounds; empty without a trace."""
    history: dict[str, list[float]] = {}
    for row in report["rounds"]:
        for name, rate in row["spike_rates"].items():
            history.setdefault(name, []).append(rate)
    if not history:
        return ""
    density = report["final"]["gradient_densities"]
    top = max(max(rates) for rates in history.values())
    head = [("layer", ""), ("over the rounds", ""), ("first", "measured"), ("last", "measured")]
    if density:
        head.append(("gradient density", "measured"))
    rows = []
    for name, rates in history.items():
        line = sparkline(rates, top, f"firing rate of {name}: {', '.join(map(units.percent, rates))}")
        cells = [line, units.percent(rates[0]), units.percent(rates[-1])]
        rows.append([escape(name), *cells, *([units.percent(density.get(name))] if density else [])])
    return render_table(head, rows)


def render_workers(report: JsonObject) -> str:
    """The totals of each worker, and a symbol for its state in each round."""
    chips = {worker["name"]: _format_chip_and_gpu(worker) for worker in report["fleet"]}
    head = [("worker", ""), ("chip", ""), ("rounds", ""), ("examples", "counted"), ("last loss", "measured")]
    rows = [
        [
            escape(total["name"]),
            escape(chips.get(total["name"], "") or units.MISSING),
            _render_state_strip(report, total["name"]),
            units.count(total["examples"]),
            units.number(total["loss"]),
            *_format_cost_cells(total),
        ]
        for total in report["final"]["workers"]
    ]
    seen = dict.fromkeys(worker["state"] for row in report["rounds"] for worker in row["workers"])
    key = "".join(f"<span>{_render_state_symbol(state, '')} {escape(state)}</span>" for state in seen)
    return render_table([*head, *_COST_COLUMNS], rows) + (f'<p class="key">{key}</p>' if rows else "")


def _format_chip_and_gpu(worker: JsonObject) -> str:
    """The emulated chip, and the GPU if one does the real computation."""
    return ", ".join(part for part in (worker["chip"], worker["device"]) if part not in ("", "cpu"))


def render_private_data(report: JsonObject) -> str:
    """The private data and the scores of each worker; empty if the run has no private data."""
    data = report.get("data")
    if not data:
        return ""
    headline = report["headline"]
    left_out = any(row["unreadable"] or row["other_classes"] for row in data["workers"])
    head = [("worker", ""), ("examples", "counted"), ("held out", "counted")]
    balanced = any(metrics.BALANCED_ACCURACY in row["scores"] for row in data["workers"])
    head += [
        (get_score_title(headline), "measured"),
        *([("balanced", "measured")] if balanced else []),
        ("weight", "counted"),
    ]
    head += [("unreadable", "counted"), ("other classes", "counted")] if left_out else []
    rows = [
        [
            escape(row["name"]),
            units.count(row["examples"]),
            units.count(row["held_out"]),
            get_metric_formatter(headline)(row["scores"].get(headline)),
            *([units.percent(row["scores"].get(metrics.BALANCED_ACCURACY))] if balanced else []),
            units.percent(row["share"]),
            *(map(units.count, (row["unreadable"], row["other_classes"])) if left_out else ()),
        ]
        for row in data["workers"]
    ]
    return render_table(head, rows)


def render_rounds(report: JsonObject) -> str:
    """One row for each round, and the totals."""
    headline, final = report["headline"], report["final"]
    show = get_metric_formatter(headline)
    head = [
        ("round", ""),
        (get_score_title(headline), "measured"),
        ("loss", "measured"),
        ("updates", "counted"),
        *_COST_COLUMNS,
    ]
    is_timed = bool(report.get("links"))
    rows = [
        [
            str(row["round"]),
            show(row["metrics"].get(headline)),
            units.number(row["loss"]),
            str(row["updates"]),
            *_format_cost_cells(row),
            escape(row["waited_for" if is_timed else "straggler"] or units.MISSING),
            units.duration(row["wall_s"]),
            f'<code title="{escape(row["model_sha256"])}">{escape(row["model_sha256"][:8]) or units.MISSING}</code>',
        ]
        for row in report["rounds"]
    ]
    total = [
        "all",
        show(final["metrics"].get(headline)),
        units.number(final["loss"]),
        str(final["updates"]),
        *_format_cost_cells(final),
        "",
        units.duration(final["wall_s"]),
        "",
    ]
    head += [
        ("waited for", "measured") if is_timed else ("slowest chip", "modelled"),
        ("wall time", "measured"),
        ("model", ""),
    ]
    start_db = report["initial"]["metrics"].get(headline)
    if headline in DECIBEL_SCORES and start_db is not None:  # such a score says little by itself
        head.insert(2, ("gain over round 0", "measured"))
        for cells, row in zip([*rows, total], [*report["rounds"], final], strict=True):
            score_db = row["metrics"].get(headline)
            cells.insert(2, units.MISSING if score_db is None else f"{score_db - start_db:+.2f} dB")
        first = ["0", show(start_db), "", units.number(report["initial"]["loss"])]
        rows.insert(0, first + [""] * (len(head) - len(first)))
    return render_table(head, rows, total if rows else ())


def render_round_details(report: JsonObject) -> str:
    """The parts of all workers in every round, in a closed `<details>`."""
    head = [("worker", ""), ("state", ""), ("examples", "counted"), ("loss", "measured"), ("rate", "measured")]
    phases = PHASES if report.get("links") else ()
    head += [(name.removesuffix("_s"), "measured") for name in phases]
    shown = []
    for row in report["rounds"]:
        worker_rows = [
            [
                escape(worker["name"]),
                _render_state(worker),
                units.count(worker["examples"]),
                units.number(worker["loss"]),
                units.percent(worker["spike_rate"]),
                *(units.duration(worker[name]) for name in phases),
                *_format_cost_cells(worker),
            ]
            for worker in row["workers"]
        ]
        shown.append(f"<h3>Round {row['round']}</h3>{render_table([*head, *_COST_COLUMNS], worker_rows)}")
    return f"<details><summary>Every worker in every round</summary>{''.join(shown)}</details>" if shown else ""


def render_settings(report: JsonObject) -> str:
    """All settings of the run."""
    rows = [
        [escape(name), f"<code>{escape(json.dumps(value, ensure_ascii=False))}</code>"]
        for name, value in report["settings"].items()
    ]
    return render_table([("setting", ""), ("value", "")], rows, compact=True)


def _format_cost_cells(row: JsonObject) -> list[str]:
    return [
        units.data(row["bytes_up"]),
        units.data(row["bytes_down"]),
        units.energy(row["energy_j"]),
        units.data(row["dram_bytes"]),
        units.count(row["cycles"]),
        units.duration(row["emulated_s"]),
    ]


def _render_state_strip(report: JsonObject, name: str) -> str:
    marks = [
        _render_state_symbol(worker["state"], f"round {row['round']}: {worker['state']}{_format_reason(worker)}")
        for row in report["rounds"]
        for worker in row["workers"]
        if worker["name"] == name
    ]
    return f'<div class="strip">{"".join(marks)}</div>'


def _render_state_symbol(state: str, title: str) -> str:
    hint = f' title="{escape(title)}"' if title else ""
    return f'<span class="w-{escape(state)}"{hint}>{WORKER_SYMBOLS.get(state, "?")}</span>'


def _render_state(worker: JsonObject) -> str:
    return f"{_render_state_symbol(worker['state'], '')} {escape(worker['state'] + _format_reason(worker))}"


def _format_reason(worker: JsonObject) -> str:
    return f" ({worker['reason']})" if worker["reason"] else ""


def render_table(
    head: Sequence[tuple[str, str]], rows: Sequence[Sequence[str]], total: Sequence[str] = (), *, compact: bool = False
) -> str:
    """A table whose cells are HTML.

    Args:
        head: name of each column and source of its figures; the source is empty for a column of text.
        rows: the cells.
        total: the cells of the last row.
        compact: whether the table fits a phone. Otherwise each row becomes a block there, with labelled cells.
    """
    kinds = ["" if provenance else _TEXT_CELL for _, provenance in head]
    names = "".join(
        f'<th scope="col"{kind}>{escape(name)}{render_tag(provenance)}</th>'
        for kind, (name, provenance) in zip(kinds, head, strict=True)
    )
    if compact:
        size = "compact"
    elif len(head) > _MAX_MEDIUM_COLUMNS:
        size = "wide"
    else:
        size = "medium"
    cells = []
    for kind, (name, source) in zip(kinds, head, strict=True):
        label = escape(name)
        if source == "modelled":
            label += " (modelled)"
        cells.append(kind if compact else f'{kind} data-label="{label}"')
    body = "".join(_render_row(cells, row) for row in rows)
    foot = f"<tfoot>{_render_row(cells, total)}</tfoot>" if total else ""
    return f'<div class="sheet {size}"><table><thead><tr>{names}</tr></thead><tbody>{body}</tbody>{foot}</table></div>'


def _render_row(kinds: Sequence[str], cells: Sequence[str]) -> str:
    first, *others = cells
    columns = "".join(f"<td{kind}>{cell}</td>" for kind, cell in zip(kinds[1:], others, strict=True))
    return f'<tr><th scope="row"{kinds[0].replace(_TEXT_CELL, "")}>{first}</th>{columns}</tr>'
