"""The tables on image classification, with and without differential privacy."""

from __future__ import annotations

from typing import Final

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
    }
    lines = {}
    for label, (variant, figure) in figures.items():
        lines[label] = [rows.average(figure) for rows in _select_fine_tuning(benchmarks, variant)]
    return ResultTable(["test accuracy (measured)", *_SET_LABELS.values()], lines)


def tabulate_binary_resnet(benchmarks: Benchmarks) -> ResultTable:
    """Both presets of the deep ResNet and their long runs, beside the same network with ReLUs."""
    runs = {
        "**`resnet18`**": ("preset", "binary"),
        "its long run": ("long", "binary"),
        "**`resnet18-counts`**": ("counts", "counts"),
        "the same network with ReLUs": ("counts", "ReLU"),
        "`resnet18-counts` on enlarged images": ("large", "counts"),
    }
    lines = {}
    for label, (variant, network) in runs.items():
        rows = benchmarks["binary_resnet"].select(variant=variant, network=network)
        lines[label] = [
            rows.average("rounds", format_whole),
            rows.average(),
            rows.average("training_j_modelled", units.energy),
            rows.average("prediction_j_modelled", units.energy),
        ]
    energies = ["energy of the run (modelled)", "energy of a prediction (modelled)"]
    return ResultTable(["CIFAR-10", "epochs", "test accuracy (measured)", *energies], lines)


def tabulate_counts_energy(benchmarks: Benchmarks) -> ResultTable:
    """The energy of an image on the published chip, with integer spikes and with ReLUs."""
    figures = ("core32_28nm_training_j_per_image_modelled", "core32_28nm_prediction_j_modelled")
    lines = {}
    for label, network in (("`resnet18-counts`", "counts"), ("the same network with ReLUs", "ReLU")):
        rows = benchmarks["binary_resnet"].select(variant="counts", network=network)
        lines[label] = [rows.average(figure, units.energy) for figure in figures]
    return ResultTable(["one image on `core32_28nm` (modelled)", "training", "prediction"], lines)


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
