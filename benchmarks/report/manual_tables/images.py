"""The tables on image classification, with and without differential privacy."""

from __future__ import annotations

from typing import Final

from benchmarks.report.baseline_names import find_best_alone, name_best_alone
from benchmarks.report.manual_tables.grid import Benchmarks, ResultRows, ResultTable, format_hundredths, format_whole
from neurofed import units

_SET_LABELS: Final = {"blood": "blood cells", "signs": "traffic signs", "trashnet": "photos of waste"}


def tabulate_frozen_backbones(benchmarks: Benchmarks) -> ResultTable:
    """The presets with a frozen backbone on TrashNet, beside their baselines."""
    waste = benchmarks["pretrained"].select(set="trashnet")
    models = {
        "always predicting the largest class": waste.select(mean_of="largest class"),
        "`conv3` from random weights": waste.select(variant="conv3"),
        "**`pretrained`**": waste.select(variant="pretrained"),
        "`pretrained`, with only two classes on each worker": waste.select(variant="two classes a worker"),
        "`pretrained`, after five rounds of training the head": waste.select(variant="head after five rounds"),
        "`pretrained` with `backbone=timm/resnet50.a1_in1k` and `stages=3`": waste.select(variant="ResNet-50"),
        "`clip`": benchmarks["clip"].select(variant="clip"),
        "frozen ReLU ResNet-18 with a central linear head": waste.select(variant="frozen ReLU ResNet-18"),
        "ReLU ResNet-18, fine-tuned with Flower's FedAvg": waste.select(variant="Flower"),
    }
    return ResultTable(
        ["model", "test accuracy (measured)"], {label: [rows.average()] for label, rows in models.items()}
    )


def tabulate_backbone_energy(benchmarks: Benchmarks) -> ResultTable:
    """The energy of ResNet-18 with spikes and with ReLUs."""
    lines = {}
    for chip in ("core20_28nm", "core32_28nm"):
        for batch in (1, 10):
            rows = benchmarks["pretrained"].select(chip=chip, batch=batch)
            cells = [rows.average(figure, units.energy) for figure in ("spikes_j_modelled", "relu_j_modelled")]
            lines[f"`{chip}`, batch of {batch}"] = cells
    return ResultTable(
        ["energy of ResNet-18 for one image (modelled)", "integer spikes", "ReLUs, with multipliers"], lines
    )


def _select_fine_tuning(benchmarks: Benchmarks, variant: str) -> list[ResultRows]:
    return [benchmarks["fine_tuning"].select(variant=variant, set=name) for name in _SET_LABELS]


def tabulate_fine_tuning(benchmarks: Benchmarks) -> ResultTable:
    """The preset `fine-tuned` beside its baselines."""
    figures = {
        "`pretrained`": ("pretrained", "accuracy"),
        "`pretrained` with `--rounds 5`": ("pretrained with five rounds", "accuracy"),
        "`fine-tuned`, round 0": ("fine-tuned", "accuracy_of_round_0"),
        "**`fine-tuned`**": ("fine-tuned", "accuracy"),
        "FedAvg on the same network with ReLUs and batch norms": ("ReLU ResNet, FedAvg", "accuracy"),
        "`recipe=direct`": ("fine-tuned (recipe=direct)", "accuracy"),
        "`recipe=direct`, non-IID (Dirichlet 0.3)": ("Dirichlet 0.3 (recipe=direct)", "accuracy"),
        "`recipe=direct`, all data pooled": ("pooled (recipe=direct)", "accuracy"),
    }
    lines = {}
    for label, (variant, figure) in figures.items():
        lines[label] = [rows.average(figure) for rows in _select_fine_tuning(benchmarks, variant)]
    return ResultTable(["test accuracy (measured)", *_SET_LABELS.values()], lines)


def tabulate_fine_tuning_run(benchmarks: Benchmarks) -> ResultTable:
    """The first rounds of `fine-tuned`, and its time, traffic, memory and energy."""
    lines = {}
    for index in range(3):
        runs = _select_fine_tuning(benchmarks, "fine-tuned")
        cells = [rows.average("held_out_by_round", index=index) for rows in runs]
        lines[f"held-out accuracy after round {index + 1} (measured)"] = cells
    figures = {
        "CPU seconds of a simulated run (measured)": ("fine-tuned", "run_cpu_s", format_whole),
        "bytes that a worker sends (measured)": ("fine-tuned", "worker_bytes_up", units.data),
        "peak memory of a worker in MiB (measured)": ("memory", "worker_peak_mib", format_whole),
        "energy of a prediction on `core20_28nm` (modelled)": ("fine-tuned", "prediction_j_modelled", units.energy),
    }
    for label, (variant, figure, show) in figures.items():
        lines[label] = [rows.average(figure, show) for rows in _select_fine_tuning(benchmarks, variant)]
    return ResultTable(["`fine-tuned`", *_SET_LABELS.values()], lines)


def tabulate_traffic_signs(benchmarks: Benchmarks) -> ResultTable:
    """The paper's federation, repeated on GTSRB."""
    rows = benchmarks["paper_federation"]
    alone = find_best_alone(rows.rows)
    lines = {
        "**five workers**": [rows.select(variant="federated").average("accuracy_measured")],
        f"the {name_best_alone([alone])}": [ResultRows([alone]).average("best_alone_measured")],
        "all data pooled": [rows.average("pooled_measured")],
        "a model trained on 32 of the 43 classes": [rows.average("all_classes_before_measured")],
        "that model after fine-tuning on all 43": [rows.average("all_classes_after_measured")],
    }
    return ResultTable(["model", "accuracy on all classes (measured)"], lines)


def tabulate_privacy(benchmarks: Benchmarks) -> ResultTable:
    """Accuracy and membership inference, without and with `dp-examples`."""
    levels = ("no privacy", "epsilon 3")
    runs = [benchmarks["private_accuracy"].select(variant=f"trashnet, {level}") for level in levels]
    attacks = [benchmarks["private_accuracy"].select(variant=f"membership, {level}") for level in levels]
    labels = {
        "unknown_auc_uncalibrated": "AUC of an attack on the detector of unknown images",
        "unknown_auc": "AUC of a calibrated attack on that detector",
        "head_auc": "AUC of a calibrated attack on the head",
    }
    lines = {"accuracy": [rows.average() for rows in runs]}
    for figure, label in labels.items():
        lines[label] = [rows.average(figure, format_hundredths) for rows in attacks]
    return ResultTable(["measured", *levels], lines)
