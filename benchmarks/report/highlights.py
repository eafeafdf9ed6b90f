"""The headline results, for the README and the report. Every measured number comes from a results file.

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
_ALONE_AND_BEFORE = "best worker alone; before backpropagation"


class Highlight(NamedTuple):
    """One figure beside that of its peer. `page` is the manual's page about it."""

    benchmark: str
    subject: str
    ours: str
    peer: str
    theirs: str
    spikes: str = ""
    page: str = ""
    seeds: str = ""


def list_quality(results: Results) -> list[Highlight]:
    """A score for each task."""
    others = (_describe_super_resolution, _describe_signs, _describe_fine_tuning, _describe_photos)
    return [*list_readme_quality(results), *(describe(results) for describe in others)]


def list_readme_quality(results: Results) -> list[Highlight]:
    """The scores of the main tasks, first those to which the training on the chip adds most."""
    rows = (_describe_gestures, _describe_real_photos, _describe_deep_resnet, _describe_exercises)
    return [describe(results) for describe in rows]


def list_readme_costs(results: Results) -> list[Highlight]:
    """An energy, and the speeds of training and prediction."""
    rows = (_describe_training_energy, _describe_tuning_step, _describe_prediction, _describe_cold_start)
    return [describe(results) for describe in rows]


def list_costs(results: Results) -> list[Highlight]:
    """Those of the README, and the speeds of other networks and simulations."""
    others = [
        _describe_energy(results),
        _describe_step(results),
        *_describe_simulation(results),
    ]
    return [*list_readme_costs(results), *others]


def _describe_exercises(results: Results) -> Highlight:
    seeds, alone = (
        _find_rows(results, "real_video", part="fusion", set="ucf-exercises", variant=variant)
        for variant in ("fused", "best worker alone")
    )
    baselines = [row["accuracy"] for row in alone], [row["round_0"] for row in seeds]
    return Highlight(
        "real_video",
        "ten exercises in colour video (UCF101)",
        _format_percent(fmean(row["accuracy"] for row in seeds)),
        _ALONE_AND_BEFORE,
        "; ".join(_format_percent(fmean(scores)) for scores in baselines),
        "integer",
        "docs/video.md#both-the-preset-fused",
        _format_seeds(len(seeds), len(alone)),
    )


def _describe_real_photos(results: Results) -> Highlight:
    rows = [
        _find_row(results, "pictures.perceptual", "lpips", variant=f"camera, {name}")
        for name in ("five workers", "best worker alone", "Real-ESRGAN without spikes")
    ]
    ours, alone, source = (row["lpips"] for row in rows)
    return Highlight(
        "pictures.perceptual",
        "a real camera's photos, enlarged four times (perceptual error LPIPS, lower is better)",
        f"{ours:.3f}",
        "best worker alone; the published Real-ESRGAN",
        f"{alone:.3f}; {source:.3f}",
        "integer",
        "docs/super-resolution.md#real-photos-the-preset-perceptual",
        _format_seeds(rows[0]["seeds"], rows[1]["seeds"]),
    )


def _list_deep_runs(results: Results) -> list[list[Mapping[str, Any]]]:
    """With integer spikes, and with ReLUs."""
    return [_find_rows(results, "binary_resnet", variant="counts", network=name) for name in ("counts", "ReLU")]


def _average_deep_runs(results: Results, figure: str) -> list[float]:
    return [fmean(row[figure] for row in seeds) for seeds in _list_deep_runs(results)]


def _describe_deep_resnet(results: Results) -> Highlight:
    ours, relu = map(_format_percent, _average_deep_runs(results, "accuracy"))
    return Highlight(
        "binary_resnet",
        "CIFAR-10, ResNet-18 on twenty cores, four epochs",
        ours,
        "the same with ReLUs",
        relu,
        "integer",
        "docs/images.md#a-deep-network-the-presets-resnet18-and-resnet18-counts",
        _format_seeds(*(len(seeds) for seeds in _list_deep_runs(results))),
    )


def _describe_gestures(results: Results) -> Highlight:
    seeds = _find_rows(results, "real_video", part="gestures", variant="fine-tuned")
    alone = _find_row(results, "real_video", "accuracy", gestures="best worker alone")
    return Highlight(
        "real_video",
        "20 gestures in depth video (MSR Action3D)",
        _format_percent(fmean(row["accuracy"] for row in seeds)),
        f"{name_best_alone(results['real_video']['rows'])}; before backpropagation",
        f"{_format_percent(alone['accuracy'])}; {_format_percent(fmean(row['round_0'] for row in seeds))}",
        "integer",
        "docs/video.md",
        _format_seeds(len(seeds), alone["seeds"]),
    )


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
        "integer",
        "docs/super-resolution.md",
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
        "binary",
        "docs/chip.md",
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
        "integer",
        "docs/images.md#cells-and-signs-the-preset-fine-tuned",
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
        "integer",
        "docs/images.md",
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


def _describe_training_energy(results: Results) -> Highlight:
    ours, relu = map(units.energy, _average_deep_runs(results, "training_j_modelled"))
    subject = "modelled energy of training that ResNet-18 (lower is better)"
    return Highlight("binary_resnet", subject, ours, "the same with ReLUs, on a chip with multipliers", relu)


def _describe_tuning_step(results: Results) -> Highlight:
    rows = [row for row in _find_rows(results, "preset_step", contestant="torch") if row["net"] != "depthwise"]
    ratios = [row["our_speed"] for row in rows]
    subject = f"a training step of {len({row['net'] for row in rows})} presets"
    return _compare_speed(results, "preset_step", subject, ratios, "their ReLU networks in torch, with one time step")


def _describe_cold_start(results: Results) -> Highlight:
    row = _find_row(results, "first_runs", "speed_over_onnx")
    subject = "`predict` from a cold start"
    return _compare_speed(results, "first_runs", subject, [row["speed_over_onnx"]], "its export in ONNX Runtime")


def _describe_step(results: Results) -> Highlight:
    rows = [row for row in results["train_step"]["rows"] if "over_peer" in row and "threads" not in row["net"]]
    ratios = [row["over_peer"] for row in rows]
    return _compare_speed(
        results, "train_step", f"a training step of {len(rows)} networks", ratios, "the same in torch"
    )


def _describe_prediction(results: Results) -> Highlight:
    rows = results["inference"]["rows"]
    ratios = [row["with_cost_over_onnx"] for row in rows]
    subject = (
        f"a prediction of {len(rows)} networks, {sum(row['net'].startswith('random') for row in rows)} of them random"
    )
    return _compare_speed(results, "inference", subject, ratios, "the same spiking networks in ONNX Runtime")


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
        raise ValueError(f"{benchmark} has {len(found)} rows with {figure!r} and {values}; the README needs one")
    return found[0]


def _format_seeds(ours: int, baseline: int) -> str:
    return str(ours) if ours == baseline else f"{ours}; baseline: {baseline} seed{'s' * (baseline > 1)}"


def _format_range(ratios: Sequence[float]) -> str:
    least, most = f"{min(ratios):.1f}", f"{max(ratios):.1f}"
    return least if least == most else f"{least} to {most}"


def _format_percent(fraction: float) -> str:
    return f"{100 * fraction:.1f} %"
