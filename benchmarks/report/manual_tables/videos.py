"""The tables on videos, event recordings and captions."""

from __future__ import annotations

from typing import Final

from benchmarks.report.baseline_names import name_best_alone
from benchmarks.report.manual_tables.grid import Benchmarks, ResultRows, ResultTable, format_hundredths, format_whole
from neurofed import units

DISTURBANCE_LABELS: Final = {
    "noise": "Gaussian noise of six grey levels",
    "background": "a still background from a real video",
    "changing light, before a background": "that background, and changing light",
    "shake, before a background": "that background, and camera shake of two pixels",
    "changing light": "changing light without a background",
    "shake": "camera shake without a background",
    "8 frames a second": "8 frames a second instead of 15",
    "25 frames a second": "25 frames a second instead of 15",
    "passer-by": "a passer-by behind the subject",
    "bystander": "a bystander who makes another gesture",
}
_SET_LABELS: Final = {"jhmdb": "JHMDB, split 1", "weizmann9": "Weizmann, nine actions", "topics8": "MSVD, eight topics"}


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
        f"the {name_best_alone(benchmarks['real_video'].rows)}": [
            _select_gestures(benchmarks, "best worker alone").average()
        ],
        "the same network with ReLUs and batch norms": [_select_gestures(benchmarks, "ReLU twin").average()],
    }
    return ResultTable(["model", "test accuracy (measured)"], lines)


def tabulate_attention(benchmarks: Benchmarks) -> ResultTable:
    """The motion stream with and without attention."""
    labels = {"plain twin, on validation": "without attention", "attention twin, on validation": "with attention"}
    lines = {label: [_select_gestures(benchmarks, name).average()] for name, label in labels.items()}
    return ResultTable(["motion stream", "validation accuracy (measured)"], lines)


def tabulate_gesture_costs(benchmarks: Benchmarks) -> ResultTable:
    """The motion stream on a continuous video, and its time, memory and energy."""
    figures = {
        "F1 of the actions in a continuous video (measured)": ("continuous video", "f1", format_hundredths),
        "CPU cores for a camera (measured)": ("camera", "cores", format_hundredths),
        "CPU seconds of a training run (measured)": ("fine-tuned", "run_cpu_s", format_whole),
        "peak memory of a worker in MiB (measured)": ("fine-tuned", "worker_peak_mib", format_whole),
        "energy of a prediction on `core20_28nm` (modelled)": ("fine-tuned", "prediction_j_modelled", units.energy),
        "that energy with the preset `pretrained` instead": ("pretrained", "prediction_j_modelled", units.energy),
    }
    lines = {}
    for label, (variant, figure, show) in figures.items():
        lines[label] = [_select_gestures(benchmarks, variant).average(figure, show)]
    return ResultTable(["`fine-tuned` on MSR Action3D", "result"], lines)


def tabulate_disturbances(benchmarks: Benchmarks) -> ResultTable:
    """The motion stream on disturbed test clips."""
    labels = {"nothing held out": "none", **DISTURBANCE_LABELS}
    lines = {label: [_select_gestures(benchmarks, name).average()] for name, label in labels.items()}
    return ResultTable(["disturbance", "accuracy of `fine-tuned` (measured)"], lines)


def tabulate_exercises(benchmarks: Benchmarks) -> ResultTable:
    """The motion stream on colour video, also with overlays."""
    rows = benchmarks["real_video"].select(part="recordings")
    ours = rows.select(variant="fine-tuned")
    lines = {"**`fine-tuned`**": [ours.average()], "its round 0": [ours.average("round_0")]}
    for name in ("bars", "a time stamp", "a logo"):
        lines[f"`fine-tuned` on clips with {name}"] = [rows.select(variant=name).average()]
    return ResultTable(["ten exercises", "test accuracy (measured)"], lines)


def tabulate_fusion(benchmarks: Benchmarks) -> ResultTable:
    """The fused model beside its two parts."""
    lines = {}
    for name, label in {"msr-action3d": "MSR Action3D", **_SET_LABELS}.items():
        rows = benchmarks["real_video"].select(fusion_on=name)
        lines[label] = [rows.average(figure) for figure in ("fine-tuned", "pretrained", "round_0", "accuracy")]
    return ResultTable(
        ["test accuracy (measured)", "`fine-tuned`", "`pretrained`", "`fused`, round 0", "`fused`"], lines
    )


def tabulate_frozen_streams(benchmarks: Benchmarks) -> ResultTable:
    """TCLSTA on frozen backbones, beside a central baseline."""
    rows = benchmarks["real_video"].select(part="classification")
    labels = {
        **_SET_LABELS,
        "jhmdb, split 2": "JHMDB, split 2",
        "jhmdb, split 3": "JHMDB, split 3",
        "jhmdb, three clips a class": "JHMDB, three training clips a class",
        "weizmann9, run and walk": "Weizmann, only running and walking",
        "weizmann9 from afar": "Weizmann, shrunk and pasted into still scenes",
    }
    variants = ("pretrained", "clip", "baseline")
    lines = {
        labels[name]: [rows.select(set=name, variant=one).average() for one in variants] for name in sorted(labels)
    }
    return ResultTable(["test accuracy (measured)", "`pretrained`", "`clip`", "central baseline"], lines)


def tabulate_events(benchmarks: Benchmarks) -> ResultTable:
    """The network for event recordings beside a ReLU network."""
    names = ("events", "ReLU, time as channels")
    runs = [benchmarks["real_video"].select(part="events", variant=name) for name in names]
    means = [benchmarks["real_video"].select(classifier=name) for name in names]
    lines = {
        "accuracy (measured)": [rows.average() for rows in runs],
        "lower end of its 95 % interval": [rows.average("low") for rows in means],
        "upper end of its 95 % interval": [rows.average("high") for rows in means],
    }
    energies = {"core32_28nm": "prediction_j_modelled", "core20_28nm": "prediction_with_multipliers_j_modelled"}
    for chip, figure in energies.items():
        lines[f"energy of a prediction on `{chip}` (modelled)"] = [rows.average(figure, units.energy) for rows in runs]
    return ResultTable(["", "`events`", "ReLU network"], lines)


def tabulate_captions(benchmarks: Benchmarks) -> ResultTable:
    """Both presets for real clips, beside ablations and baselines."""
    presets = [benchmarks["real_video"].select(part=part) for part in ("captioning", "captioning_pretrained")]
    figures: dict[str, tuple[str, str, int | None]] = {
        "**the preset**": ("preset", "cider", None),
        "lower end of its 95 % interval": ("preset", "cider_interval", 0),
        "upper end of its 95 % interval": ("preset", "cider_interval", 1),
        "without beam search": ("without beam search", "cider", None),
        "without the word prior": ("without the word prior", "cider", None),
        "the most typical caption of the five nearest training clips": ("5 nearest clips", "cider", None),
        "one constant caption for all clips": ("constant caption", "cider", None),
    }
    lines = {}
    for label, (variant, figure, index) in figures.items():
        lines[label] = [rows.select(variant=variant).average(figure, format_hundredths, index) for rows in presets]
    return ResultTable(["CIDEr-D (measured)", "`clip`", "`pretrained`"], lines)
