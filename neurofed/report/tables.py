"""Tables of the report's HTML page."""

from __future__ import annotations

import json
import math
from collections import defaultdict
from collections.abc import Callable
from functools import partial
from typing import Final

from neurofed import metrics, units
from neurofed.events.summary import WORKER_SYMBOLS
from neurofed.report.charts import sparkline
from neurofed.report.data import JsonObject, format_rounds
from neurofed.report.links import PHASES
from neurofed.report.parts import Cell, Code, Explained, Strip, Styled, Table
from neurofed.scoring.best import DECIBEL_SCORES, format_score, get_score_title

_FRACTIONS: Final = (metrics.ACCURACY, metrics.BALANCED_ACCURACY)
DETAILED_ROUNDS: Final = 20
"""A run with merged rounds shows each worker only in so many of its last rounds."""
_COST_COLUMNS: Final = [
    ("bytes up", "measured"),
    ("bytes down", "measured"),
    ("energy", "modelled"),
    ("DRAM", "modelled"),
    ("cycles", "modelled"),
    ("chip time", "modelled"),
]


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


def is_long(report: JsonObject) -> bool:
    """Whether the older rounds of a report are merged."""
    return any("merged" in row for row in report["rounds"])


def _select_detailed_rounds(report: JsonObject) -> list[JsonObject]:
    rounds: list[JsonObject] = report["rounds"]
    return rounds[-DETAILED_ROUNDS:] if is_long(report) else rounds


def build_layer_table(report: JsonObject) -> Table | None:
    """Firing rate and gradient density of each layer, with a small chart over the rounds; None without a trace."""
    history: dict[str, list[float]] = {}
    for row in report["rounds"]:
        for name, rate in row["spike_rates"].items():
            history.setdefault(name, []).append(rate)
    if not history:
        return None
    density = report["final"]["gradient_densities"]
    top = max(max(rates) for rates in history.values())
    head = [("layer", ""), ("over the rounds", ""), ("first", "measured"), ("last", "measured")]
    if density:
        head.append(("gradient density", "measured"))
    rows: list[list[Cell]] = []
    for name, rates in history.items():
        line = sparkline(rates, top, f"firing rate of {name}: {', '.join(map(units.percent, rates))}")
        cells: list[Cell] = [line, units.percent(rates[0]), units.percent(rates[-1])]
        rows.append([name, *cells, *([units.percent(density.get(name))] if density else [])])
    return Table(head, rows)


def build_worker_table(report: JsonObject) -> Table:
    """The totals of each worker, and a symbol for its state in each round."""
    chips = {worker["name"]: _format_chip_and_gpu(worker) for worker in report["fleet"]}
    head = [("worker", ""), ("chip", ""), ("rounds", ""), ("examples", "counted"), ("last loss", "measured")]
    rows = [
        [
            total["name"],
            chips.get(total["name"], "") or units.MISSING,
            _make_state_strip(report, total["name"]),
            units.count(total["examples"]),
            units.number(total["loss"]),
            *_format_cost_cells(total),
        ]
        for total in report["final"]["workers"]
    ]
    return Table([*head, *_COST_COLUMNS], rows)


def list_worker_states(report: JsonObject) -> list[Explained]:
    """The legend of the symbols in the table of workers."""
    seen = dict.fromkeys(worker["state"] for row in _select_detailed_rounds(report) for worker in row["workers"])
    return [Explained(_make_state_symbol(state), state) for state in seen]


def _format_chip_and_gpu(worker: JsonObject) -> str:
    """The emulated chip, and the GPU if one does the real computation."""
    return ", ".join(part for part in (worker["chip"], worker["device"]) if part not in ("", "cpu"))


def build_local_data_table(report: JsonObject) -> Table:
    """The local data and the scores of each worker, for a run with local data."""
    data = report["data"]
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
            row["name"],
            units.count(row["examples"]),
            units.count(row["held_out"]),
            get_metric_formatter(headline)(row["scores"].get(headline)),
            *([units.percent(row["scores"].get(metrics.BALANCED_ACCURACY))] if balanced else []),
            units.percent(row["share"]),
            *(map(units.count, (row["unreadable"], row["other_classes"])) if left_out else ()),
        ]
        for row in data["workers"]
    ]
    return Table(head, rows)


def build_round_table(report: JsonObject) -> Table:
    """One row for each round or group of merged rounds, and the totals."""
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
    rows: list[list[Cell]] = [
        [
            format_rounds(row),
            show(row["metrics"].get(headline)),
            units.number(row["loss"]),
            str(row["updates"]),
            *_format_cost_cells(row),
            row["waited_for" if is_timed else "straggler"] or units.MISSING,
            units.duration(row["wall_s"]),
            Code(row["model_sha256"][:8] or units.MISSING, row["model_sha256"]),
        ]
        for row in report["rounds"]
    ]
    start = report["initial"]
    if "bytes_up" in start or start["metrics"]:  # with its traffic, the rows add up to the totals
        first = ["0", show(start["metrics"].get(headline)), units.number(start["loss"]), ""]
        costs = _format_cost_cells(defaultdict(lambda: None, start))
        rows.insert(0, [*first, *(cell.replace(units.MISSING, "") for cell in costs), "", "", ""])
    total: list[Cell] = [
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
    start_db = start["metrics"].get(headline)
    if headline in DECIBEL_SCORES and start_db is not None:  # such a score says little by itself
        head.insert(2, ("gain over round 0", "measured"))
        rows[0].insert(2, "")
        for cells, row in zip([*rows[1:], total], [*report["rounds"], final], strict=True):
            score_db = row["metrics"].get(headline)
            cells.insert(2, units.MISSING if score_db is None else f"{score_db - start_db:+.2f} dB")
    return Table(head, rows, total if rows else ())


def build_round_details(report: JsonObject) -> list[tuple[int, Table]]:
    """The number of each round, and a table of its workers."""
    head = [("worker", ""), ("state", ""), ("examples", "counted"), ("loss", "measured"), ("rate", "measured")]
    phases = PHASES if report.get("links") else ()
    head += [(name.removesuffix("_s"), "measured") for name in phases]
    head += _COST_COLUMNS
    details = []
    for row in _select_detailed_rounds(report):
        worker_rows = [
            [
                worker["name"],
                Explained(_make_state_symbol(worker["state"]), worker["state"] + _format_reason(worker)),
                units.count(worker["examples"]),
                units.number(worker["loss"]),
                units.percent(worker["spike_rate"]),
                *(units.duration(worker[name]) for name in phases),
                *_format_cost_cells(worker),
            ]
            for worker in row["workers"]
        ]
        details.append((row["round"], Table(head, worker_rows)))
    return details


def build_settings_table(report: JsonObject) -> Table:
    """All settings of the run."""
    rows = [[name, Code(json.dumps(value, ensure_ascii=False))] for name, value in report["settings"].items()]
    return Table([("setting", ""), ("value", "")], rows, compact=True)


def _format_cost_cells(row: JsonObject) -> list[str]:
    return [
        units.data(row["bytes_up"]),
        units.data(row["bytes_down"]),
        units.energy(row["energy_j"]),
        units.data(row["dram_bytes"]),
        units.count(row["cycles"]),
        units.duration(row["emulated_s"]),
    ]


def _make_state_strip(report: JsonObject, name: str) -> Strip:
    symbols = [
        _make_state_symbol(worker["state"], f"round {row['round']}: {worker['state']}{_format_reason(worker)}")
        for row in _select_detailed_rounds(report)
        for worker in row["workers"]
        if worker["name"] == name
    ]
    return Strip(symbols)


def _make_state_symbol(state: str, tip: str = "") -> Styled:
    return Styled(WORKER_SYMBOLS.get(state, "?"), f"w-{state}", tip)


def _format_reason(worker: JsonObject) -> str:
    return f" ({worker['reason']})" if worker["reason"] else ""
