"""The report as an HTML page: the values for `templates/report.html.jinja`, from the data of `report.json`."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime
from types import MappingProxyType
from typing import NamedTuple, TypeVar

from neurofed import metrics, units
from neurofed.events.summary import EVALUATED_BY_WORKERS
from neurofed.options.standing import ENDLESS_ROUNDS
from neurofed.report import tables
from neurofed.report.baselines_html import build_baseline_section
from neurofed.report.charts import bar_chart
from neurofed.report.classes import ClassSection, build_class_section, list_score_cards
from neurofed.report.curves import draw_curves, name_test_data
from neurofed.report.data import JsonObject
from neurofed.report.operation_energy import build_operation_energy_table, explain_operation_energy
from neurofed.report.own_data import score_range
from neurofed.report.page import encode_image, render_page
from neurofed.report.parts import Card, Figure, Table
from neurofed.report.step import draw_step
from neurofed.report.summary import list_summary_lines
from neurofed.report.uncounted import describe_counted_share, describe_uncounted
from neurofed.report.unfinished import UNFINISHED
from neurofed.scoring.best import format_references, get_score_title
from neurofed.scoring.scores import Scores, format_interval

_T = TypeVar("_T")
_MAX_CLASSES = 10
"""Most names of classes to list."""


class _TableSection(NamedTuple):
    about: str
    table: Table


class _ScoreSection(NamedTuple):
    about: str
    cards: list[Card]
    classes: ClassSection | None


def render_html(report: JsonObject, images: Mapping[str, bytes] = MappingProxyType({})) -> str:
    """Make the page of a report.

    Args:
        report: the result of this version's `report_data`. A stored run gets it anew from its event log.
        images: content of the samples' image files, by name. Samples without an image are left out.

    Returns:
        A complete page.
    """
    return render_page(
        "report.html",
        report=report,
        facts=_list_run_facts(report),
        summary_lines=list_summary_lines(report["summary"]),
        cards=_list_summary_cards(report),
        earlier_cycles=[burst["text"] for burst in reversed(report["bursts"][:-1])],
        uncounted=_describe_uncounted(report),
        curves=draw_curves(report),
        baselines=build_baseline_section(report),
        scores=_build_score_section(report),
        local_data=_build_local_data_section(report),
        samples=_list_samples(report, images),
        step=draw_step(report["step"]),
        chip_costs=_draw_chip_costs(report),
        example_energy=_build_example_energy_section(report),
        layers=tables.build_layer_table(report),
        workers=tables.build_worker_table(report),
        worker_states=tables.list_worker_states(report),
        rounds=_build_round_section(report),
        round_details=tables.build_round_details(report),
        detailed_rounds=tables.DETAILED_ROUNDS if tables.is_long(report) else None,
        settings=tables.build_settings_table(report),
    )


def _describe_uncounted(report: JsonObject) -> list[str]:
    layers, share = report["uncounted_layers"], report["counted_share"]
    sentences = [] if share is None else [describe_counted_share(share, layers or ()).capitalize()]
    if layers:
        sentences.append(f"Layers {describe_uncounted(layers, workload=report['workload'])}")
    return sentences


def _list_run_facts(report: JsonObject) -> list[tuple[str, str]]:
    started = report["started_unix_s"]
    size = f"{units.count(report['parameters'])} parameters, {units.data(report['model_bytes'])}"
    return [
        ("started", f"{datetime.fromtimestamp(started, UTC):%Y-%m-%d %H:%M} UTC" if started else ""),
        ("workers", str(report["workers"] or "")),
        ("chip", ", ".join(report["chips"])),
        ("strategy", report["strategy"]),
        ("codec", report["codec"]),
        ("seed", str(report["seed"])),
        ("model", size if report["parameters"] else ""),
        ("version", _format_version(report)),
    ]


def _format_version(report: JsonObject) -> str:
    version, commit = report["version"], report["commit"][:12]
    return version if commit in version else f"{version} {commit}"


def _describe_progress(report: JsonObject) -> str:
    """The rounds behind the scores of a run. A standing run is not meant to reach its last round."""
    final = report["final"]
    is_chosen = (report["gain"] or {}).get("kept_round") is not None
    has_unfinished = any(row.get(UNFINISHED) for row in report["rounds"])
    if (is_chosen or has_unfinished) and (not final["round"] or final["round"] < final["rounds"]):
        return f"model of round {final['round']}"
    planned = (
        ""
        if report.get("standing") and report["rounds_planned"] >= ENDLESS_ROUNDS
        else f" of {report['rounds_planned']}"
    )
    return f"after {final['rounds']}{planned} rounds"


def _list_summary_cards(report: JsonObject) -> list[Card]:
    final, headline = report["final"], report["headline"]
    done = rounds = _describe_progress(report)
    by_workers = final.get("evaluated_by") == EVALUATED_BY_WORKERS
    if spread := score_range(final["metrics"], headline):
        done = f"workers: {' to '.join(map(tables.get_metric_formatter(headline), spread))}, {done}"
    if references := format_references(final["metrics"], headline):
        done = f"{references}, {done}"
    if interval := final.get("accuracy_interval"):
        done = f"{format_interval(interval)} (95 %), {rounds}"
    executed, dense = (sum(final["ops"][kind].values()) for kind in ("executed", "dense"))
    downloads = "whole run, to all workers"
    if frozen_bytes := report["frozen_bytes_down"]:
        downloads = f"to all workers, beside {units.data(frozen_bytes)} as files"
    cards = [
        Card(
            get_score_title(headline),
            tables.get_metric_formatter(headline)(final["metrics"].get(headline)),
            done,
            "measured",
        ),
        Card(
            "loss",
            units.number(final["loss"]),
            f"after round {final.get('round', final['rounds'])}, on {name_test_data(by_workers)}",
            "measured",
        ),
        Card("bytes up", units.data(final["bytes_up"]), "whole run, from all workers", "measured"),
        Card("bytes down", units.data(final["bytes_down"]), downloads, "measured"),
        Card("energy", units.energy(final["energy_j"]), "whole run, all chips and DRAM", "modelled"),
        Card("DRAM traffic", units.data(final["dram_bytes"]), "whole run, all workers", "modelled"),
        Card("chip cycles", units.count(final["cycles"]), "slowest worker of each round", "modelled"),
        Card(
            "chip time",
            units.duration(final["emulated_s"]),
            "slowest worker of each round, with its link",
            "modelled",
        ),
        Card("wall time", units.duration(final["wall_s"]), "all rounds", "measured"),
    ]
    if dense:
        cards.append(Card("operations executed", units.percent(executed / dense), "of the dense network's", "counted"))
    if final["spike_rate"] is not None:
        cards.append(Card("firing rate", units.percent(final["spike_rate"]), "last round", "measured"))
    return cards


def _build_score_section(report: JsonObject) -> _ScoreSection | None:
    quality = report["quality"]
    if not quality:
        return None
    classes = build_class_section(Scores.from_json(quality)) if "sums" in quality else None
    about = f"The model of {quality['source']}. {quality['remark'].replace('`', '')}".strip()
    return _ScoreSection(about, list_score_cards(quality), classes)


def _build_local_data_section(report: JsonObject) -> _TableSection | None:
    data = report["data"]
    if not data:
        return None
    names, more = data["classes"][:_MAX_CLASSES], len(data["classes"]) - _MAX_CLASSES
    about = f"Each worker trains on its own examples of the data set {data['name']}."
    if names:
        about += f" Its {len(data['classes'])} classes are {', '.join(names)}{f' and {more} more' if more > 0 else ''}."
    if data["round"]:
        about += (
            f" {tables.format_heading(report['headline'], unit=False)} and weight are those of round {data['round']}:"
        )
        about += " the score on the worker's held-out examples, and the weight of its update in the model."
    if others := [worker["name"] for worker in report["fleet"] if worker["lacks_data"]]:
        about += f" Workers without this data set did not take part: {', '.join(others)}."
    return _TableSection(about, tables.build_local_data_table(report))


def _list_samples(report: JsonObject, images: Mapping[str, bytes]) -> list[tuple[str, str]]:
    """The caption and the image of each sample."""
    return [
        (sample["caption"], encode_image(content, "webp" if sample["file"].endswith(".webp") else "png"))
        for sample in report["samples"]
        if (content := images.get(sample["file"]))
    ]


def _draw_chip_costs(report: JsonObject) -> list[Figure]:
    final = report["final"]
    ops = final["ops"]
    done = {
        _format_engine_name(name): {
            "executed": ops["executed"].get(name, 0.0),
            "skipped": max(0.0, dense - ops["executed"].get(name, 0.0)),
        }
        for name, dense in _sort_engines(ops["dense"])
    }
    energy = _split_energy(final["energy_by_part"])
    by_size = sorted(final["dram_by_class"].items(), key=lambda item: -item[1])
    dram = {name.replace("_", " "): {"": value} for name, value in by_size}
    cycles = {_format_engine_name(name): {"": value} for name, value in _sort_engines(final["cycles_by_engine"])}
    charts = [
        ("Energy by engine and component", "modelled", energy, units.energy),
        ("DRAM traffic by tensor class", "modelled", dram, units.data),
        ("Synaptic operations by engine", "counted", done, units.count),
        ("Busy cycles by engine", "modelled", cycles, units.count),
    ]
    return [Figure(title, provenance, bar_chart(rows, title, show)) for title, provenance, rows, show in charts if rows]


def _split_energy(by_engine: Mapping[str, Mapping[str, float]]) -> dict[str, dict[str, float]]:
    """As on the dashboard, the DRAM of the training is a part of its own."""
    engines = {name: dict(parts) for name, parts in _sort_engines(by_engine)}
    dram_j = sum(parts.pop("dram", 0.0) for name, parts in engines.items() if name != "backbone")
    rows = {_format_engine_name(name): parts for name, parts in engines.items()}
    return {**rows, "DRAM": {"dram": dram_j}} if dram_j else rows


def _build_example_energy_section(report: JsonObject) -> _TableSection | None:
    if not (figures := report["operation_energy"]):
        return None
    counted = f"The model of round {figures['round']} in evaluation mode, on {figures['examples']} test examples"
    if report["final"]["backbone_j"]:
        counted += ", without the frozen backbone"
    notes = " ".join(f"{note[0].upper()}{note[1:]}." for note in explain_operation_energy(figures))
    about = f"{counted}. {notes}"
    table = build_operation_energy_table(figures, figures["chip"] or "the workers' chip", "counted")
    return _TableSection(about, table)


def _build_round_section(report: JsonObject) -> _TableSection:
    about = "Bytes, energy and DRAM are totals of all workers. Cycles are those of the slowest worker."
    if "bytes_up" in report["initial"]:
        about += " Round 0 is the first head refit, which the wall time leaves out."
        about += " Its energy is part of round 1." if report["rounds"] else ""
    if frozen_bytes := report["frozen_bytes_down"]:
        about += f" The workers have also received {units.data(frozen_bytes)} as files, which are in no round."
    if tables.is_long(report):
        about += (
            " Older rounds are merged: such a row has their totals, and the scores of one of them."
            " The event log has every round."
        )
    return _TableSection(about, tables.build_round_table(report))


def _sort_engines(by_engine: Mapping[str, _T]) -> list[tuple[str, _T]]:
    """The engines in the order of their work. Unknown names come last."""
    known = {name: place for place, name in enumerate(metrics.COST_PARTS)}
    return sorted(by_engine.items(), key=lambda item: (known.get(item[0], len(known)), item[0]))


def _format_engine_name(name: str) -> str:
    return name.upper() if len(name) <= 2 else name
