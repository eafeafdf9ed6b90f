"""The tables on image classification."""

from __future__ import annotations

from typing import Final

from benchmarks.report.manual_tables.grid import Benchmarks, ResultRows, ResultTable
from benchmarks.report.result_table import format_whole
from neurofed import units

_SET_LABELS: Final = {"blood": "blood cells", "signs": "traffic signs", "trashnet": "photos of waste"}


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
    whole, own = benchmarks["binary_resnet"], benchmarks["suite.skew"].select(set="all images")
    runs = {
        "**`resnet18`**": whole.select(variant="preset", network="binary"),
        "`resnet18` with a longer training": whole.select(variant="long", network="binary"),
        "**`resnet18-counts`**": own.select(variant="preset"),
        "its round 0: only the head refit": own.select(variant="round 0"),
        "`resnet18-counts` with all four stages": whole.select(variant="counts", network="counts"),
        "all four stages with ReLUs": whole.select(variant="counts", network="ReLU"),
        "`resnet18-counts` with all four stages, on enlarged images": whole.select(variant="large", network="counts"),
    }
    lines = {}
    for label, rows in runs.items():
        lines[label] = [
            rows.average("rounds", format_whole),
            rows.average(),
            rows.average("training_j_modelled", units.energy),
            rows.average("prediction_j_modelled", units.energy),
        ]
    energies = ["energy of the run (modelled)", "energy of a prediction (modelled)"]
    return ResultTable(["CIFAR-10", "epochs", "test accuracy (measured)", *energies], lines)
