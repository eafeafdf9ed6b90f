"""The tables on videos, event recordings and captions."""

from __future__ import annotations

from benchmarks.report.manual_tables.grid import Benchmarks, ResultRows, ResultTable
from benchmarks.report.result_table import format_hundredths, format_whole


def tabulate_moving_digits(benchmarks: Benchmarks) -> ResultTable:
    """The main job with and without the memory of its membranes."""
    labels = {"carried": "the default", "reset": "`workload.carry_state=false`"}
    lines = {label: [benchmarks["main_job"].select(variant=name).average()] for name, label in labels.items()}
    return ResultTable(["five workers", "accuracy (measured)"], lines)


def _select_gestures(benchmarks: Benchmarks, variant: str) -> ResultRows:
    return benchmarks["real_video"].select(part="gestures", variant=variant)


def tabulate_gestures(benchmarks: Benchmarks) -> ResultTable:
    """The motion stream beside its baselines."""
    ours = _select_gestures(benchmarks, "fine-tuned")
    lines = {
        "**`fine-tuned`**": [ours.average()],
        "its round 0, before backpropagation": [ours.average("round_0")],
        "the best worker alone": [_select_gestures(benchmarks, "best worker alone").average()],
        "the same network with ReLUs and batch norms": [_select_gestures(benchmarks, "ReLU twin").average()],
    }
    return ResultTable(["model", "test accuracy (measured)"], lines)


def tabulate_loose_clips(benchmarks: Benchmarks) -> ResultTable:
    """The preset `loose` beside its baselines."""
    names = ("loose msr-action3d", "loose ucf-exercises")
    sets = [benchmarks["real_video"].select(part="loose_clips", set=name) for name in names]
    figures = {
        "**`loose`**": ("loose", "accuracy"),
        "its round 0, before backpropagation": ("loose", "round_0"),
        "the mean over its windows, without attention": ("loose", "without_attention"),
        "the best worker alone": ("loose", "best_worker_alone"),
        "the same model, trained with the true times of the actions": ("loose", "true_times"),
        "`fine-tuned`": ("fine-tuned", "accuracy"),
    }
    lines = {}
    for label, (variant, figure) in figures.items():
        lines[label] = [rows.select(variant=variant).average(figure) for rows in sets]
    return ResultTable(
        ["test accuracy (measured)", "loosely cut gestures", "loosely cut exercises in colour video"], lines
    )


def tabulate_fusion(benchmarks: Benchmarks) -> ResultTable:
    """The preset `fused` on colour video, beside its parts and its baselines."""
    sets = [benchmarks["real_video"].select(part="fusion", set=name) for name in ("ucf-exercises", "jhmdb")]
    figures = {
        "**`fused`**": ("fused", "accuracy"),
        "its round 0, before backpropagation": ("fused", "round_0"),
        "only its motion stream": ("fused", "fine-tuned"),
        "only its frozen streams": ("fused", "pretrained"),
        "the best worker alone": ("best worker alone", "accuracy"),
    }
    lines = {}
    for label, (variant, figure) in figures.items():
        lines[label] = [rows.select(variant=variant).average(figure) for rows in sets]
    return ResultTable(["test accuracy (measured)", "ten exercises", "JHMDB, split 1"], lines)


def tabulate_kinetics(benchmarks: Benchmarks) -> ResultTable:
    """The preset `kinetics`, beside its baselines and its energy."""
    sets = [
        benchmarks["kinetics"].select(set=name) for name in ("ucf-exercises", "jhmdb", "jhmdb, three clips a class")
    ]
    ours = [rows.select(variant="kinetics") for rows in sets]
    lines = {
        "**`kinetics`**": [rows.average() for rows in ours],
        "its round 0, before backpropagation": [rows.average("round_0") for rows in ours],
        "only X-CLIP": [rows.average("frozen_alone") for rows in ours],
        "the best worker alone, in round 0": [rows.select(variant="best worker alone").average() for rows in sets],
        "mJ for a prediction (modelled)": [rows.average("prediction_mj_modelled", format_whole) for rows in ours],
    }
    return ResultTable(
        ["test accuracy (measured)", "ten exercises", "JHMDB, split 1", "JHMDB, three clips a class"], lines
    )


def tabulate_captions(benchmarks: Benchmarks) -> ResultTable:
    """Both presets for real clips, beside ablations and baselines."""
    presets = [benchmarks["real_video"].select(part=part) for part in ("captioning", "captioning_pretrained")]
    figures: dict[str, tuple[str, str, int | None]] = {
        "**the preset**": ("preset", "cider", None),
        "lower end of its 95 % interval": ("preset", "cider_interval", 0),
        "upper end of its 95 % interval": ("preset", "cider_interval", 1),
        "only its forward branch": ("without the backward graph", "cider", None),
        "only its backward branch": ("without the forward graph", "cider", None),
        "without beam search": ("without beam search", "cider", None),
        "without the word prior": ("without the word prior", "cider", None),
        "the most typical caption of the five nearest training clips": ("5 nearest clips", "cider", None),
        "one constant caption for all clips": ("constant caption", "cider", None),
    }
    lines = {}
    for label, (variant, figure, index) in figures.items():
        lines[label] = [rows.select(variant=variant).average(figure, format_hundredths, index) for rows in presets]
    return ResultTable(["CIDEr-D (measured)", "`clip`", "`pretrained`"], lines)
