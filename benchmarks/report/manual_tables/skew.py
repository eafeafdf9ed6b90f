"""The table on workers with different classes."""

from __future__ import annotations

from benchmarks.report.manual_tables.grid import Benchmarks, ResultTable


def tabulate_skew(benchmarks: Benchmarks) -> ResultTable:
    """The default beside FedAvg, FedProx and a central worker, for three partitions of CIFAR-10."""
    lines = {}
    rows = benchmarks["skew"].select(set="cifar10")
    for split in ("even", "Dirichlet 0.1", "two classes each"):
        default = rows.select(split=split, variant="default")
        fedprox = rows.select(split=split, variant="FedProx")
        lines[split] = [
            default.average(),
            default.average("accuracy_before_sums"),
            fedprox.average("accuracy_before_sums"),
            fedprox.average(),
            rows.select(split="central").average(),
        ]
    methods = ["**default**", "plain FedAvg", "FedProx", "FedProx with last sums", "one central worker"]
    return ResultTable(["test accuracy (measured)", *methods], lines)
