"""The main results: a table and a sentence on speed for the README, and further findings for the report.

The suite repeats each preset of the table. Each ratio is NeuroFed's figure divided by that of its baseline.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from statistics import fmean, median
from typing import Final

from support.results import get_processor

from benchmarks.report.current_rows import Result
from benchmarks.report.manual_tables.grid import NOT_MEASURED, Benchmarks, ResultCell, ResultRows

_HEAD: Final = ("task", "preset", "score (measured)", "federated", "best worker alone", "before backpropagation")
_SIGN_BASELINES: Final = ("ReLU", "ReLU, half width", "ReLU, quarter width")


def render_headline(results: Mapping[str, Result]) -> str:
    """The Markdown between the README's markers. Raises `ValueError` if a score is missing."""
    benchmarks = {name: ResultRows(result["rows"]) for name, result in results.items()}
    table = [_HEAD, ["---"] * len(_HEAD), *_list_rows(benchmarks)]
    return "\n".join(
        [*(f"| {' | '.join(row)} |" for row in table), "", _describe_own_networks(results["own_networks"])]
    )


def render_results(results: Mapping[str, Result]) -> str:
    """The headline, and the further findings with which the report opens.

    Raises:
        ValueError: if a score is missing, or if the results contradict the README's sentence on energy.
    """
    benchmarks = {name: ResultRows(result["rows"]) for name, result in results.items()}
    findings = [
        _describe_accuracy(benchmarks),
        _describe_energy(benchmarks),
        _describe_head_refit(benchmarks),
        _describe_training_speed(results["preset_step"]),
        _describe_prediction_speed(results["inference"]),
    ]
    return "\n".join([render_headline(results), "", *(f"* {finding}" for finding in findings)])


def _list_rows(benchmarks: Benchmarks) -> list[list[str]]:
    gestures = benchmarks["real_video"].select(part="gestures")
    exercises = benchmarks["real_video"].select(part="fusion", set="ucf-exercises")

    def score_photos(model: str) -> ResultCell:
        return benchmarks["pictures.perceptual"].select(variant=f"camera, {model}").average("lpips", "{:.3f}".format)

    scores = {
        ("[20 gestures in depth video](docs/video.md) (MSR Action3D)", "fine-tuned", "accuracy"): (
            gestures.select(variant="fine-tuned").average(),
            gestures.select(gestures="best worker alone").average(),
            gestures.select(variant="fine-tuned").average("round_0"),
        ),
        ("[10 exercises in colour video](docs/video.md) (from UCF101)", "fused", "accuracy"): (
            exercises.select(variant="fused").average(),
            exercises.select(variant="best worker alone").average(),
            exercises.select(variant="fused").average("round_0"),
        ),
        ("[4× super-resolution](docs/super-resolution.md) (City100)", "perceptual", "LPIPS, lower is better"): (
            score_photos("five workers"),
            score_photos("best worker alone"),
            score_photos("realesrgan"),
        ),
    }
    return [
        [task, f"`{preset}`", score, f"**{_get_text(ours)}**", *map(_get_text, baselines)]
        for (task, preset, score), (ours, *baselines) in scores.items()
    ]


def _get_text(cell: ResultCell) -> str:
    if cell == NOT_MEASURED:
        raise ValueError("the results lack a score of the README: measure it, or remove it from report/readme.py")
    return cell.text


def _describe_accuracy(benchmarks: Benchmarks) -> str:
    cifar = benchmarks["binary_resnet"].select(variant="counts")
    spikes, relus = (_get_text(cifar.select(network=network).average()) for network in ("counts", "ReLU"))
    return (
        "**Integer spikes are about as accurate as ReLUs.** "
        f"After four epochs on [CIFAR-10](docs/images.md), the same ResNet-18 reaches {spikes} with spikes and "
        f"{relus} with ReLUs (measured)."
    )


def _describe_energy(benchmarks: Benchmarks) -> str:
    cifar = benchmarks["binary_resnet"].select(variant="counts")
    signs = benchmarks["fine_tuning"].select(set="signs")
    events = benchmarks["real_video"].select(part="events")
    ratios = [
        _compare_energy(cifar.select(network="counts"), [cifar.select(network="ReLU")]),
        _compare_energy(
            signs.select(variant="binary, 2 steps"), [signs.select(variant=variant) for variant in _SIGN_BASELINES]
        ),
        _compare_energy(events.select(variant="events"), [events.select(variant="ReLU, time as channels")]),
    ]
    return (
        "**[Spikes save no training energy](docs/how-it-works.md#do-spikes-save-energy) in our model.** "
        f"On {len(ratios)} data sets, a spiking network needs {_format_range(ratios)} times the energy of a ReLU "
        "network that is at least as accurate (modelled)."
    )


def _compare_energy(spikes: ResultRows, baselines: Sequence[ResultRows]) -> float:
    """The training energy with spikes, divided by that of the cheapest baseline that is at least as accurate."""
    accuracy, energy_j = _average(spikes, "accuracy"), _average(spikes, "training_j_modelled")
    rivals_j = [_average(one, "training_j_modelled") for one in baselines if _average(one, "accuracy") >= accuracy]
    if not rivals_j or energy_j < min(rivals_j):
        raise ValueError(
            "the README says that spikes save no training energy, but no ReLU network is as accurate and as cheap as "
            f"the variant {spikes.rows[0]['variant']!r}: rewrite that sentence in report/readme.py"
        )
    return energy_j / min(rivals_j)


def _describe_head_refit(benchmarks: Benchmarks) -> str:
    runs = benchmarks["suite.skew"].select(set="8000 images")
    skewed, even = (runs.select(variant="preset", split=split) for split in ("two classes each", "even"))
    before, after = _get_text(skewed.average("accuracy_before_sums")), _get_text(skewed.average())
    return (
        "**[Refitting the last layer](docs/algorithms.md#non-iid-data) helps on non-IID data.** "
        f"With 8000 images of CIFAR-10 and two classes per worker, it raises the accuracy of FedAvg from {before} to "
        f"{after}. An even split gives {_get_text(even.average())}, and the refit without any training "
        f"{_get_text(runs.select(variant='round 0').average())} (measured)."
    )


def _describe_own_networks(result: Result) -> str:
    rows = ResultRows(result["rows"])
    networks = rows.select(part="speed")
    fast, sampled = (
        [row["over_hand"] for row in chosen.rows]
        for chosen in (networks.select(converted=True), rows.select(part="unconverted"))
    )
    return (
        f"Of {len(networks.rows)} [networks in the styles of tutorials and papers](docs/python.md#speed), the "
        f"{len(fast)} that NeuroFed converts train at {_format_range(fast)} times the speed of a hand-written FedAvg "
        f"loop. The others reach {_format_range(sampled)} times in rounds of 16 or 64 steps, and less in short ones "
        f"{_describe_processor(result)}."
    )


def _describe_training_speed(steps: Result) -> str:
    peers = ResultRows(steps["rows"]).select(is_strongest=True, size="preset's size")
    wide, narrow = (
        [row["our_speed"] for row in peers.select(build=build).rows if row["net"] != "depthwise"]  # that is no preset
        for build in ("AVX-512", "AVX2")
    )
    return (
        "**The emulation is about as fast as plain PyTorch.** "
        f"A [training step](benchmarks/report.md#preset_step) runs at {_format_range(wide)} times the speed of the "
        f"ReLU network in PyTorch with bfloat16, with a median of {median(wide):.1f}. With only AVX2, PyTorch needs "
        f"float32, and {len(narrow)} of these presets reach {_format_range(narrow)} {_describe_processor(steps)}."
    )


def _describe_prediction_speed(inference: Result) -> str:
    strongest = ResultRows(inference["rows"]).select(is_strongest=True)
    imdn, default, folder, source = (
        [row["our_speed"] for row in strongest.select(net=net).rows]
        for net in ("IMDN", "default upscaler", "`predict`", "ResNet-18 beside its ReLU source")
    )
    return (
        "**Prediction is about as fast as in OpenVINO or ONNX Runtime.** "
        "Against [the fastest of them that keeps the quality](benchmarks/report.md#inference), which may use int8, "
        f"the upscaler IMDN runs at {_format_range(imdn)} times its speed, and the default upscaler at "
        f"{_format_range(default)}. `predict` on a folder reaches {_format_range(folder)}, and one image in a "
        f"ResNet-18 {fmean(source):.1f} {_describe_processor(inference)}."
    )


def _describe_processor(result: Result) -> str:
    return f"(measured on one {get_processor(result, result['commit'])} core)"


def _format_range(ratios: Sequence[float]) -> str:
    return f"{min(ratios):.1f} to {max(ratios):.1f}"


def _average(runs: ResultRows, figure: str) -> float:
    return fmean(row[figure] for row in runs.rows)
