"""The table on workers with different classes."""

from __future__ import annotations

from typing import Final

from benchmarks.report.manual_tables.grid import Benchmarks, ResultTable

_PARTITION_LABELS: Final = {
    "even": "IID",
    "Dirichlet 0.1": "Dirichlet 0.1",
    "two classes each": "two classes on each worker",
}


def tabulate_skew(benchmarks: Benchmarks) -> ResultTable:
    """The default beside FedAvg, FedProx and a central worker, for three partitions of CIFAR-10."""
    lines = {}
    rows = benchmarks["skew"].select(set="cifar10")
    for split, label in _PARTITION_LABELS.items():
        default = rows.select(split=split, variant="default")
        fedprox = rows.select(split=split, variant="FedProx")
        lines[label] = [
            default.average(),
            default.average("accuracy_before_sums"),
            fedprox.average("accuracy_before_sums"),
            fedprox.average(),
            rows.select(split="central").average(),
        ]
    methods = [
        "**default: FedAvg with the head refit**",
        "plain FedAvg",
        "FedProx",
        "FedProx with the head refit",
        "one central worker",
    ]
    return ResultTable(["test accuracy (measured)", *methods], lines)
