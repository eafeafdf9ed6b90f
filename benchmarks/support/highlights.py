"""The rows of the README's tables. Every measured number in them comes from a results file.

Where a benchmark has several figures, a row has the one that a sceptic would pick: the larger test set, the strongest
peer, the whole range. To add a row, write a function that describes it, and list that.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from statistics import fmean, median
from typing import Any, Final

from neurofed import units

Results = Mapping[str, Mapping[str, Any]]
"""Results files by the name of their benchmark."""

QUALITY_COLUMNS: Final = ("task and test data", "NeuroFed", "compared with", "spikes", "the chip trained")
COST_COLUMNS: Final = ("work", "NeuroFed", "compared with")


def list_quality_rows(results: Results) -> list[list[str]]:
    """A row of `QUALITY_COLUMNS` for each task."""
    rows = (_describe_signs, _describe_fine_tuning, _describe_photos, _describe_videos, _describe_upscale)
    return [describe(results) for describe in rows]


def list_cost_rows(results: Results) -> list[list[str]]:
    """A row of `COST_COLUMNS` for the energy, and for the speed of each kind of work."""
    rows = (_describe_energy, _describe_step, _describe_prediction, _describe_backbone, _describe_simulation)
    return [describe(results) for describe in rows]


def _describe_signs(results: Results) -> list[str]:
    seeds = _find_rows(results, "paper_federation", variant="federated")
    baselines = _find_row(results, "paper_federation", "best_alone_measured")
    alone, pooled = (_format_percent(baselines[f"{name}_measured"]) for name in ("best_alone", "pooled"))
    return [
        f"[traffic signs](docs/explanation/the-paper.md), {seeds[0]['test_images']:,} images",
        _format_percent(fmean(row["accuracy_measured"] for row in seeds)),
        f"best worker alone {alone}; all data pooled {pooled} (one seed each)",
        "binary",
        "all layers, from random weights",
    ]


def _describe_fine_tuning(results: Results) -> list[str]:
    def format_both(variant: str, figure: str = "accuracy") -> str:
        rows = (_find_row(results, "fine_tuning", figure, mean_of=variant, set=name) for name in ("blood", "signs"))
        return "; ".join(_format_percent(row[figure]) for row in rows)

    section = "docs/explanation/workload-image-classification.md#fine-tune-the-backbone-on-the-chip"
    return [
        f"[blood cells]({section}), 1,710 images; traffic signs, after only 3,000 training images",
        format_both("fine-tuned"),
        f"before backpropagation {format_both('fine-tuned', 'accuracy_of_round_0')}; "
        f"the larger, frozen backbone {format_both('pretrained')}",
        "integers up to 31",
        "all layers, from pretrained weights",
    ]


def _describe_photos(results: Results) -> list[str]:
    ours, relu = (
        _find_row(results, "pretrained", "accuracy", mean_of=name, set="trashnet")["accuracy"]
        for name in ("pretrained", "frozen ReLU ResNet-18")
    )
    return [
        "[six kinds of waste](docs/explanation/workload-image-classification.md), 400 photos",
        _format_percent(ours),
        f"the frozen ReLU network with a central head {_format_percent(relu)}",
        "integers up to 31",
        "nothing: ridge regression sets the head",
    ]


def _describe_videos(results: Results) -> list[str]:
    ours, central = (
        "; ".join(
            _format_percent(_find_row(results, "real_video", "accuracy", set=name, **who)["accuracy"])
            for name in ("topics8", "weizmann9")
        )
        for who in ({"mean_of": "pretrained"}, {"variant": "baseline"})
    )
    films = _find_row(results, "real_video", "accuracy", splits_of="clip")["accuracy"]
    return [
        "[videos](docs/explanation/workload-tclsta.md): eight topics, 71 clips; nine actions of three people",
        f"{ours}. With CLIP, {_format_percent(films)} on the 21 actions of JHMDB",
        f"central ridge regression on ReLU features and optical flow {central}",
        "integers up to 31, then binary",
        "nothing that was kept: its rounds did not beat ridge regression",
    ]


def _describe_upscale(results: Results) -> list[str]:
    clean, noisy = (
        _find_row(results, "pictures.shipped", "gain_db", variant=name)["gain_db"]
        for name in ("x4, BSD, clean", "x4, BSD, noise 5, JPEG 60")
    )
    return [
        "[enlarging](docs/how-to/enlarge-photos.md) 50 photos four times: clean; as noisy JPEGs",
        f"{clean:+.1f} dB; {noisy:+.1f} dB",
        "the peak signal-to-noise ratio of bicubic interpolation",
        "binary",
        "nothing: the network ships trained (one seed, not federated)",
    ]


def _describe_energy(results: Results) -> list[str]:
    converted = _find_row(results, "pretrained", "image_j_modelled", network="31 spikes", stages=4)
    original = _find_row(results, "pretrained", "image_j_modelled", network="ReLU ResNet-18")
    small = _find_row(results, "pretrained", "image_j_modelled", network="conv3")
    ours, relu, binary = (units.energy(row["image_j_modelled"]) for row in (converted, original, small))
    return [
        "[energy for a photo of waste](benchmarks/report.md#pretrained), in batches of ten, **modelled**",
        f"converted ResNet-18 {ours}; a small binary network {binary}, at only {_format_percent(small['accuracy'])}",
        f"the ReLU ResNet-18 on the same chip {relu}",
    ]


def _describe_step(results: Results) -> list[str]:
    rows = [row for row in results["train_step"]["rows"] if "over_peer" in row and "threads" not in row["net"]]
    ratios = [row["over_peer"] for row in rows]
    return [
        f"[a training step](benchmarks/report.md#train_step) of {len(ratios)} networks",
        f"{_format_range(ratios)} times as fast, median {median(ratios):.1f}",
        "the same network in torch; some also compiled, and in snnTorch and SpikingJelly",
    ]


def _describe_prediction(results: Results) -> list[str]:
    ratios = [row["over_onnx"] for row in results["inference"]["rows"]]
    with_cost = [row["with_cost_over_onnx"] for row in results["inference"]["rows"]]
    return [
        f"[a prediction](benchmarks/report.md#inference) of {len(ratios)} networks",
        f"{_format_range(ratios)} times as fast with counting, and {_format_range(with_cost)} with the chip's cost too",
        "the same spiking network in ONNX Runtime",
    ]


def _describe_backbone(results: Results) -> list[str]:
    ratios = [row["over_int8"] for row in results["backbone_speed"]["rows"] if "net" in row]
    return [
        "[a converted ResNet-18 or ResNet-50](benchmarks/report.md#backbone_speed)",
        f"{_format_range(ratios)} times as fast",
        "the ReLU network in ONNX Runtime with int8",
    ]


def _describe_simulation(results: Results) -> list[str]:
    flower = _find_row(results, "simulate", "times_ours")["times_ours"]
    ours, pfl = (_find_rows(results, "simulate", way=way) for way in ("simulator, metrics", "pfl, no metrics"))
    ratios = [theirs["round_cpu_s"] / own["round_cpu_s"] for own, theirs in zip(ours, pfl, strict=True)]
    return [
        "[a simulated round](benchmarks/report.md#simulate), without the chip's cost",
        f"{flower:.1f}; {_format_range(ratios)} times as fast",
        "Flower's simulation on Ray; the simulator pfl without metrics",
    ]


def _find_rows(results: Results, benchmark: str, **values: object) -> list[Mapping[str, Any]]:
    return [row for row in results[benchmark]["rows"] if values.items() <= row.items()]


def _find_row(results: Results, benchmark: str, figure: str, **values: object) -> Mapping[str, Any]:
    found = [row for row in _find_rows(results, benchmark, **values) if figure in row]
    if len(found) != 1:
        raise ValueError(f"{benchmark} has {len(found)} rows with {figure!r} and {values}; the README needs one")
    return found[0]


def _format_range(ratios: Sequence[float]) -> str:
    least, most = f"{min(ratios):.1f}", f"{max(ratios):.1f}"
    return least if least == most else f"{least} to {most}"


def _format_percent(fraction: float) -> str:
    return f"{100 * fraction:.0f} %"
