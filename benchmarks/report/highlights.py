"""The report's comparisons that the README lacks. Every measured number comes from a results file.

Where a benchmark has several figures, a row has the one that a sceptic would pick: the larger test set, the strongest
peer, the whole range. To add a row, write a function that describes it, and list that.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from statistics import fmean
from typing import Any, NamedTuple

from support.results import get_processor, list_commits

from benchmarks.report.baseline_names import find_best_alone, name_best_alone
from neurofed import units

Results = Mapping[str, Mapping[str, Any]]
"""Results files by the name of their benchmark."""


class Highlight(NamedTuple):
    """One figure beside that of its peer."""

    benchmark: str
    subject: str
    ours: str
    peer: str
    theirs: str


def list_highlights(results: Results) -> list[Highlight]:
    """Scores, an energy, and speeds."""
    scores = (_describe_super_resolution, _describe_signs, _describe_fine_tuning, _describe_photos)
    rows = [describe(results) for describe in (*scores, _describe_energy, _describe_step)]
    return rows + _describe_simulation(results)


def _describe_super_resolution(results: Results) -> Highlight:
    ours = _find_row(results, "pictures.pretrained", "domain_db", variant="text, five workers")
    rows = results["pictures.pretrained"]["rows"]
    alone_db = max(row["domain_db"] for row in rows if "alone" in row["variant"])
    return Highlight(
        "pictures.pretrained",
        "super-resolution of rendered text, x4 (PSNR)",
        f"{ours['domain_db']:.1f} dB",
        name_best_alone(rows),
        f"{alone_db:.1f} dB",
    )


def _describe_signs(results: Results) -> Highlight:
    seeds = _find_rows(results, "paper_federation", variant="federated")
    baselines = find_best_alone(results["paper_federation"]["rows"])
    return Highlight(
        "paper_federation",
        "traffic signs, from random weights",
        _format_percent(fmean(row["accuracy_measured"] for row in seeds)),
        f"{name_best_alone([baselines])}, one seed",
        _format_percent(baselines["best_alone_measured"]),
    )


def _describe_fine_tuning(results: Results) -> Highlight:
    seeds = _find_rows(results, "fine_tuning", variant="fine-tuned", set="blood")
    relu = _find_row(results, "fine_tuning", "accuracy", mean_of="ReLU ResNet, FedAvg", set="blood")
    return Highlight(
        "fine_tuning",
        "blood cells",
        _format_percent(fmean(row["accuracy"] for row in seeds)),
        "FedAvg on the ReLU network",
        _format_percent(relu["accuracy"]),
    )


def _describe_photos(results: Results) -> Highlight:
    ours = _find_row(results, "pretrained", "accuracy", mean_of="pretrained", set="trashnet")
    relu = _find_row(results, "pretrained", "accuracy", mean_of="frozen ReLU ResNet-18", set="trashnet")
    return Highlight(
        "pretrained",
        "photos of waste, frozen backbone",
        _format_percent(ours["accuracy"]),
        "its ReLU network, central",
        _format_percent(relu["accuracy"]),
    )


def _describe_energy(results: Results) -> Highlight:
    row = _find_row(results, "pretrained", "spikes_j_modelled", chip="core32_28nm", batch=1)
    return Highlight(
        "pretrained",
        "modelled energy of ResNet-18 for one image, on the chip `core32_28nm`",
        units.energy(row["spikes_j_modelled"]),
        "ReLUs, with multipliers",
        units.energy(row["relu_j_modelled"]),
    )


def _describe_step(results: Results) -> Highlight:
    rows = [row for row in results["train_step"]["rows"] if "over_peer" in row and "threads" not in row["net"]]
    ratios = [row["over_peer"] for row in rows]
    return _compare_speed(
        results, "train_step", f"a training step of {len(rows)} networks", ratios, "the same in torch"
    )


def _describe_simulation(results: Results) -> list[Highlight]:
    flower = _find_row(results, "simulate", "times_ours")["times_ours"]
    ours, pfl = (_find_rows(results, "simulate", way=way) for way in ("simulator, metrics", "pfl, no metrics"))
    ratios = [theirs["round_cpu_s"] / own["round_cpu_s"] for own, theirs in zip(ours, pfl, strict=True)]
    subject = "a simulated round without the chip's cost"
    return [
        _compare_speed(results, "simulate", subject, [flower], "Flower's simulation on Ray"),
        _compare_speed(results, "simulate", subject, ratios, "the simulator pfl without metrics"),
    ]


def _compare_speed(results: Results, benchmark: str, subject: str, ratios: Sequence[float], peer: str) -> Highlight:
    result = results[benchmark]
    processor = " and ".join(sorted({get_processor(result, commit) for commit in list_commits(result)}))
    return Highlight(
        benchmark, f"speed of {subject}, on {processor} (higher is faster)", _format_range(ratios), peer, "1"
    )


def _find_rows(results: Results, benchmark: str, **values: object) -> list[Mapping[str, Any]]:
    return [row for row in results[benchmark]["rows"] if values.items() <= row.items()]


def _find_row(results: Results, benchmark: str, figure: str, **values: object) -> Mapping[str, Any]:
    found = [row for row in _find_rows(results, benchmark, **values) if figure in row]
    if len(found) != 1:
        raise ValueError(f"{benchmark} has {len(found)} rows with {figure!r} and {values}; the report needs one")
    return found[0]


def _format_range(ratios: Sequence[float]) -> str:
    least, most = f"{min(ratios):.1f}", f"{max(ratios):.1f}"
    return least if least == most else f"{least} to {most}"


def _format_percent(fraction: float) -> str:
    return f"{100 * fraction:.1f} %"
