"""The report as an HTML page, from the data of `report.json`.

The page has no scripts and loads no other files. All text is escaped, because names and reasons come from the network.
"""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Callable, Iterable, Mapping
from datetime import UTC, datetime
from html import escape
from types import MappingProxyType
from typing import TypeVar

from neurofed import metrics, units
from neurofed.events.summary import EVALUATED_BY_WORKERS
from neurofed.options.standing import ENDLESS_ROUNDS
from neurofed.report import tables
from neurofed.report.baselines_html import render_baselines
from neurofed.report.charts import ChartLine, bar_chart, filter_drawable, legend, line_chart, list_segments
from neurofed.report.classes import list_score_cards, render_classes, render_warnings
from neurofed.report.data import JsonObject
from neurofed.report.gain import list_gain_lines
from neurofed.report.operation_energy import explain_operation_energy, render_operation_energy
from neurofed.report.own_data import score_range
from neurofed.report.page import (
    PROVENANCE_LEGEND,
    render_cards,
    render_facts,
    render_figure,
    render_page,
    render_section,
)
from neurofed.report.step import draw_step
from neurofed.report.summary import list_summary_lines
from neurofed.report.tables import render_tag
from neurofed.report.uncounted import describe_counted_share, describe_uncounted
from neurofed.report.unfinished import UNFINISHED
from neurofed.scoring.best import DECIBEL_SCORES, format_references, get_score_title
from neurofed.scoring.scores import Scores, format_interval

_T = TypeVar("_T")
_MAX_CLASSES = 10
"""Most names of classes to list."""


def render_html(report: JsonObject, images: Mapping[str, bytes] = MappingProxyType({})) -> str:
    """Make the page of a report.

    Args:
        report: the result of `report_data`, also if it was read from `report.json`.
        images: content of the samples' image files, by name. Samples without an image are left out.

    Returns:
        A complete page.
    """
    title = " · ".join(filter(None, [report["run_id"], report["workload"], report["preset"]]))
    body = (
        _render_header(report),
        render_curves(report),
        render_baselines(report),
        _render_scores(report),
        _render_private_data(report),
        _render_samples(report, images),
        _render_step(report),
        _render_chip_costs(report),
        _render_example_energy(report),
        _render_firing_rates(report),
        *_render_tables(report),
        _render_footer(report),
    )
    return render_page(title, body)


def _render_header(report: JsonObject) -> str:
    subject = escape(f"{report['workload']} {report['preset']}".strip())
    title = f'{escape(report["run_id"] or "run")} <span class="soft">{subject}</span>'
    state = escape(str(report.get("condition", report["state"])))
    reason = f'<p class="reason">{escape(report["reason"])}</p>' if report["reason"] else ""
    return (
        f'<header>\n<div class="top"><h1>{title}</h1><span class="state {state}">{state}</span></div>\n'
        f"{render_facts(_list_run_facts(report))}\n{reason}{_render_summary(report)}\n"
        f'<dl class="numbers">{_render_summary_cards(report)}</dl>{_render_earlier_bursts(report)}'
        f"{_render_uncounted(report)}\n</header>"
    )


def _render_summary(report: JsonObject) -> str:
    """The summary of a run, with its notes folded. A `report.json` up to version 0.7 has only some of its parts."""
    summary = report.get("summary")
    warnings = render_warnings(warning["text"] for warning in (summary or report).get("warnings", ()))
    if not summary:
        bursts = [burst["text"] for burst in report.get("bursts", [])[-1:]]
        return warnings + _render_paragraphs([*list_gain_lines(report.get("gain")), *bursts])
    headline, *lines = list_summary_lines(summary)
    parts = [f'<p class="headline">{escape(headline)}</p>', _render_paragraphs([*lines, summary["task"]])]
    if step := summary["next_step"]:
        command = f": <code>{escape(step['command'])}</code>" if step["command"] else "."
        parts.append(f"<p>{escape(step['text'])}{command}</p>")
    notes = [_render_folded(note["title"], [note["text"]]) for note in summary["notes"]]
    return "".join([*parts, warnings, *notes])


def _render_earlier_bursts(report: JsonObject) -> str:
    texts = [burst["text"] for burst in reversed(report.get("bursts", [])[:-1])]
    return _render_folded("Earlier training cycles", texts) if texts else ""


def _render_folded(title: str, texts: Iterable[str]) -> str:
    return f"<details><summary>{escape(title)}</summary>{_render_paragraphs(texts)}</details>"


def _render_paragraphs(texts: Iterable[str]) -> str:
    return "".join(f"<p>{escape(text)}</p>" for text in texts if text)


def _render_uncounted(report: JsonObject) -> str:
    layers, share = report.get("uncounted_layers"), report.get("counted_share")
    sentences = [] if share is None else [describe_counted_share(share, layers or ()).capitalize()]
    if layers:
        sentences.append(f"Layers {describe_uncounted(layers, workload=report['workload'])}")
    return "".join(f'<p class="key">{escape(sentence)}.</p>' for sentence in sentences)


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
    is_chosen = (report.get("gain") or {}).get("kept_round") is not None
    has_unfinished = any(row.get(UNFINISHED) for row in report["rounds"])
    if (is_chosen or has_unfinished) and (not final["round"] or final["round"] < final["rounds"]):
        return f"model of round {final['round']}"
    planned = (
        ""
        if report.get("standing") and report["rounds_planned"] >= ENDLESS_ROUNDS
        else f" of {report['rounds_planned']}"
    )
    return f"after {final['rounds']}{planned} rounds"


def _render_summary_cards(report: JsonObject) -> str:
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
    if frozen_bytes := report.get("frozen_bytes_down"):
        downloads = f"to all workers, beside {units.data(frozen_bytes)} as files"
    cards = [
        (
            get_score_title(headline),
            tables.get_metric_formatter(headline)(final["metrics"].get(headline)),
            done,
            "measured",
        ),
        (
            "loss",
            units.number(final["loss"]),
            f"after round {final.get('round', final['rounds'])}, on {_name_test_data(by_workers)}",
            "measured",
        ),
        ("bytes up", units.data(final["bytes_up"]), "whole run, from all workers", "measured"),
        ("bytes down", units.data(final["bytes_down"]), downloads, "measured"),
        ("energy", units.energy(final["energy_j"]), "whole run, all chips and DRAM", "modelled"),
        ("DRAM traffic", units.data(final["dram_bytes"]), "whole run, all workers", "modelled"),
        ("chip cycles", units.count(final["cycles"]), "slowest worker of each round", "modelled"),
        (
            "chip time",
            units.duration(final["emulated_s"]),
            "slowest worker of each round, with its link",
            "modelled",
        ),
        ("wall time", units.duration(final["wall_s"]), "all rounds", "measured"),
    ]
    if dense:
        cards.append(("operations executed", units.percent(executed / dense), "of the dense network's", "counted"))
    if final["spike_rate"] is not None:
        cards.append(("firing rate", units.percent(final["spike_rate"]), "last round", "measured"))
    return render_cards(cards)


def render_curves(report: JsonObject) -> str:
    """The section with the main score and the losses by round."""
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
        chart += legend([line.name for line in lines])
        figures.append(render_figure(f"{tables.format_heading(headline)} by round", "measured", chart))
    # Interpolation trains on another quantity than it is tested on, and so did older upscalers
    for group in filter(None, [[line] for line in losses] if headline in DECIBEL_SCORES else [losses]):
        chart = line_chart(group, "loss by round", units.number, tables.get_axis_formatter(metrics.LOSS))
        figures.append(render_figure("Loss by round", "measured", chart + legend([line.name for line in group])))
    about = f"The global model on {_name_test_data(by_workers)} after each round"
    about += ": the mean over the workers." if by_workers else "; round 0 is the initial model."
    if any(score_range(row["metrics"], headline) for row in tested):
        about += f" The band shows the range of the workers' {title} on their held-out examples."
    if best := report.get("best"):
        about += f" {best['text']}."
    return render_section("Quality of the global model", about, figures)


def _render_scores(report: JsonObject) -> str:
    quality = report.get("quality")
    if not quality:
        return ""
    cards = list_score_cards(quality)
    classes = render_classes(Scores.from_json(quality)) if "sums" in quality else ""
    about = f"The model of {quality['source']}. {quality['remark'].replace('`', '')}".strip()
    return render_section(
        "Scores of the model", about, [], f'<dl class="numbers scores">{render_cards(cards)}</dl>{classes}'
    )


def _name_test_data(by_workers: bool) -> str:
    return "the workers' held-out examples" if by_workers else "the test data"


def _render_private_data(report: JsonObject) -> str:
    data = report.get("data")
    if not data:
        return ""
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
    return render_section("The workers' data", about, [], tables.render_private_data(report))


def _render_samples(report: JsonObject, images: Mapping[str, bytes]) -> str:
    figures = []
    for sample in report["samples"]:
        if content := images.get(sample["file"]):
            kind = "webp" if sample["file"].endswith(".webp") else "png"
            source = f"data:image/{kind};base64,{b64encode(content).decode()}"
            image = f'<img src="{source}" alt="">'
            figures.append(render_figure(sample["caption"], "measured", image))
    return render_section("Examples of the model's output", "Samples of the last evaluation.", figures)


def _render_step(report: JsonObject) -> str:
    about, pictures, bottleneck = draw_step(report.get("step"))
    figures = []
    for picture in pictures:
        drawings = "".join(f'<div class="{width}">{svg}</div>' for width, svg in picture.drawings.items())
        figures.append(render_figure(picture.title, "modelled", drawings, "drawn full" if picture.is_wide else "drawn"))
    return render_section("The chip at work", f"{bottleneck} {about}".replace("`", "").strip(), figures)


def _render_chip_costs(report: JsonObject) -> str:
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
    figures = [
        _render_bar_figure("Energy by engine and component", "modelled", energy, units.energy),
        _render_bar_figure("DRAM traffic by tensor class", "modelled", dram, units.data),
        _render_bar_figure("Synaptic operations by engine", "counted", done, units.count),
        _render_bar_figure("Busy cycles by engine", "modelled", cycles, units.count),
    ]
    about = (
        "Totals of the emulated chips over all workers and rounds. "
        "FP: forward propagation, BP: back-propagation, WG: weight gradient."
    )
    remark = f'<div class="sheet"><p>{escape(text)}</p></div>' if (text := final.get("cost_remark")) else ""
    return render_section("Cost on the chips", about, filter(None, figures), remark)


def _split_energy(by_engine: Mapping[str, Mapping[str, float]]) -> dict[str, dict[str, float]]:
    """As on the dashboard, the DRAM of the training is a part of its own."""
    engines = {name: dict(parts) for name, parts in _sort_engines(by_engine)}
    dram_j = sum(parts.pop("dram", 0.0) for name, parts in engines.items() if name != "backbone")
    rows = {_format_engine_name(name): parts for name, parts in engines.items()}
    return {**rows, "DRAM": {"dram": dram_j}} if dram_j else rows


def _render_example_energy(report: JsonObject) -> str:
    figures, step = report.get("operation_energy"), report.get("step")
    if not (figures and step):
        return ""
    layers = "The layers of a training step"
    if report["final"]["backbone_j"]:
        layers += ", without the frozen backbone"
    notes = " ".join(f"{note[0].upper()}{note[1:]}." for note in explain_operation_energy(figures))
    about = f"{layers}, with the densities of round {step['round']}. {notes}"
    table = render_operation_energy(figures, step["chip"] or "the workers' chip", "modelled")
    return render_section("Energy of one example", about, [], table)


def _render_firing_rates(report: JsonObject) -> str:
    about = "Fraction of neurons that fired per time step: mean over the workers, weighted by their examples."
    return render_section("Firing rates", about, [], tables.render_layers(report))


def _render_tables(report: JsonObject) -> Iterable[str]:
    yield render_section(
        "Workers", "Totals over the run, and the result of each round.", [], tables.render_workers(report)
    )
    about = "Bytes, energy and DRAM are totals of all workers. Cycles are those of the slowest worker."
    if report["rounds"] and "bytes_up" in report.get("initial", {}):
        about += " The wall time leaves out the feature statistics of round 0. Their energy is part of round 1."
    yield render_section("Rounds", about, [], tables.render_rounds(report) + tables.render_round_details(report))
    if report["notes"]:
        notes = "".join(f"<li>{escape(note)}</li>" for note in report["notes"])
        yield render_section("Other events", "", [], f'<ol class="sheet notes">{notes}</ol>')
    if guarantee := report.get("guarantee"):
        about = f"<p>{escape(guarantee['meaning'])} {escape(guarantee['condition'])}</p>"
        yield render_section("Privacy", "", [], f'<div class="sheet">{about}</div>')
    elif spent := report["final"]["privacy"]:
        about = (
            "<p>Differential privacy limits what the model reveals about a worker: epsilon "
            f"{units.number(spent.get('epsilon'))} at delta {units.number(spent.get('delta'))}, "
            f"{render_tag('modelled')}. "
            "It does not protect the metrics that workers report.</p>"
        )
        yield render_section("Privacy", "", [], f'<div class="sheet">{about}</div>')
    if report["settings"]:
        yield render_section("Settings", "", [], tables.render_settings(report))


def _render_footer(report: JsonObject) -> str:
    return (
        f"<footer>{PROVENANCE_LEGEND}<p>{escape(report['cycles_rule'].capitalize())}.</p>"
        f"<p>{escape(report['emulated_rule'].capitalize())}.</p>"
        f"<p>Made from {report['events']} events.</p></footer>"
    )


def _render_bar_figure(
    title: str, provenance: str, rows: dict[str, dict[str, float]], show: Callable[[float | None], str]
) -> str:
    if not rows:
        return ""
    return render_figure(title, provenance, bar_chart(rows, title, show) + legend(list_segments(rows)))


def _sort_engines(by_engine: Mapping[str, _T]) -> list[tuple[str, _T]]:
    """The engines in the order of their work. Unknown names come last."""
    known = {name: place for place, name in enumerate(metrics.COST_PARTS)}
    return sorted(by_engine.items(), key=lambda item: (known.get(item[0], len(known)), item[0]))


def _format_engine_name(name: str) -> str:
    return name.upper() if len(name) <= 2 else name
