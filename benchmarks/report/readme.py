"""The README's results: one table of scores, and sentences on speed and energy. The suite repeats each row's preset."""

from __future__ import annotations

from collections.abc import Mapping
from statistics import fmean, median
from typing import Final

from support.results import get_processor

from benchmarks.report.current_rows import Result
from benchmarks.report.manual_tables.grid import NOT_MEASURED, Benchmarks, ResultCell, ResultRows

_COLUMNS: Final = ("NeuroFed", "best worker alone", "round 0", "plain FedAvg", "with ReLUs")
_OURS, _ALONE, _ROUND_0, _FEDAVG, _RELU = _COLUMNS


def render_results(results: Mapping[str, Result]) -> str:
    """The Markdown between the README's markers."""
    benchmarks = {name: ResultRows(result["rows"]) for name, result in results.items()}
    table = [["task", "preset", *_COLUMNS], ["---"] * (2 + len(_COLUMNS))]
    for (task, preset), cells in _collect_scores(benchmarks).items():
        if NOT_MEASURED in cells.values():
            raise ValueError(f"the results lack a score for the README's row {task}: measure it, or remove its cell")
        ours, *baselines = (cells[column].text if column in cells else "" for column in _COLUMNS)
        table.append([task, f"`{preset}`", f"**{ours}**", *baselines])
    lines = [f"| {' | '.join(row)} |" for row in table]
    return "\n".join([*lines, "", _describe_speeds(results), "", _describe_energy(benchmarks)])


def _collect_scores(benchmarks: Benchmarks) -> dict[tuple[str, str], dict[str, ResultCell]]:
    """The cells of each row, by its task and preset."""
    gestures = benchmarks["real_video"].select(part="gestures")
    exercises = benchmarks["real_video"].select(part="fusion", set="ucf-exercises")
    cifar = benchmarks["binary_resnet"].select(variant="counts")
    skewed = benchmarks["skew"].select(variant="default", set="cifar10", split="two classes each")

    def score_photos(model: str) -> ResultCell:
        return benchmarks["pictures.perceptual"].select(variant=f"camera, {model}").average("lpips", "{:.3f}".format)

    return {
        ("[20 gestures in depth video](docs/video.md) (MSR Action3D)", "fine-tuned"): {
            _OURS: gestures.select(variant="fine-tuned").average(),
            _ALONE: gestures.select(gestures="best worker alone").average(),
            _ROUND_0: gestures.select(variant="fine-tuned").average("round_0"),
            _RELU: gestures.select(variant="ReLU twin").average(),
        },
        ("[ten exercises in colour video](docs/video.md) (UCF101)", "fused"): {
            _OURS: exercises.select(variant="fused").average(),
            _ALONE: exercises.select(variant="best worker alone").average(),
            _ROUND_0: exercises.select(variant="fused").average("round_0"),
        },
        ("[CIFAR-10](docs/images.md), four epochs", "resnet18-counts"): {
            _OURS: cifar.select(network="counts").average(),
            _RELU: cifar.select(network="ReLU").average(),
        },
        ("1600 of its images, [two classes per worker](docs/algorithms.md#non-iid-data)", "resnet18-counts"): {
            _OURS: skewed.average(),
            _FEDAVG: skewed.average("accuracy_before_sums"),
        },
        ("[photos, enlarged four times](docs/super-resolution.md) (LPIPS, lower is better)", "perceptual"): {
            _OURS: score_photos("five workers"),
            _ALONE: score_photos("best worker alone"),
            _ROUND_0: score_photos("realesrgan"),
        },
    }


def _describe_speeds(results: Mapping[str, Result]) -> str:
    steps = results["preset_step"]
    peers = ResultRows(steps["rows"]).select(contestant="torch").rows
    training = [row["our_speed"] for row in peers if row["net"] != "depthwise"]  # that one is no preset
    prediction = [row["with_cost_over_onnx"] for row in results["inference"]["rows"]]
    return (
        f"On one {get_processor(steps, steps['commit'])} core, [training](benchmarks/report.md#preset_step) is "
        f"typically {median(training):.1f} times as fast as with ReLUs in torch, "
        f"and at worst takes {1 / min(training):.1f} times as long.\n"
        f"[Prediction](benchmarks/report.md#inference) is typically {median(prediction):.1f} times as fast as in "
        f"ONNX Runtime, and at worst takes {1 / min(prediction):.1f} times as long (measured)."
    )


def _describe_energy(benchmarks: Benchmarks) -> str:
    cifar = benchmarks["binary_resnet"].select(variant="counts")
    signs = benchmarks["fine_tuning"].select(set="signs")
    events = benchmarks["real_video"].select(part="events")
    pairs = [
        (cifar.select(network="counts"), cifar.select(network="ReLU")),
        (signs.select(variant="binary, 2 steps"), signs.select(variant="ReLU")),
        (events.select(variant="events"), events.select(variant="ReLU, time as channels")),
    ]
    ratios = [_average_energy_j(spikes) / _average_energy_j(relus) for spikes, relus in pairs]
    return (
        f"In {len(pairs)} comparisons, training with spikes typically takes {median(ratios):.1f} times the energy of "
        f"ordinary ReLU neurons with multipliers, and at worst {max(ratios):.1f} times "
        "(modelled; the paper's chips keep [all activations in DRAM](docs/cost-model.md#the-rule-of-07))."
    )


def _average_energy_j(runs: ResultRows) -> float:
    return fmean(row["training_j_modelled"] for row in runs.rows)
