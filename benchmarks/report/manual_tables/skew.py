"""The table on workers with different classes."""

from __future__ import annotations

from typing import Final

from benchmarks.report.manual_tables.grid import Benchmarks, ResultTable

_PARTITION_LABELS: Final = {"even": "IID", "two classes each": "two classes on each worker"}


def tabulate_skew(benchmarks: Benchmarks) -> ResultTable:
    """The default beside plain FedAvg and the untrained network, for two partitions of CIFAR-10."""
    lines = {}
    rows = benchmarks["suite.skew"].select(set="8000 images")
    for split, label in _PARTITION_LABELS.items():
        default = rows.select(split=split, variant="preset")
        lines[label] = [
            default.average(),
            default.average("accuracy_before_sums"),
            rows.select(variant="round 0").average(),
        ]
    methods = ["**default: FedAvg with the head refit**", "plain FedAvg", "round 0: only the head refit"]
    return ResultTable(["test accuracy (measured)", *methods], lines)
