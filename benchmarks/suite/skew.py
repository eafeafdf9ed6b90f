"""Five workers with two classes each train `resnet18-counts` on a subset of CIFAR-10 (JPEG)."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from support.results import must

from benchmarks.skew.__main__ import CIFAR, LEAST_ACCURACY, QUICK, SkewStudy
from benchmarks.skew.subsets import FEW_CLASSES
from benchmarks.suite.preset_rows import repeat_rows
from benchmarks.support.ledger import Ledger, Row, mean_of


def measure(ledger: Ledger, work: Path, seeds: Sequence[int], quick: bool) -> tuple[list[Row], list[Row]]:
    """The rows and the targets."""
    study = SkewStudy(ledger, work, QUICK if quick else CIFAR)
    rows = [study.measure("default", FEW_CLASSES, seed, "test") for seed in seeds]
    return rows, [must(f"{FEW_CLASSES}, accuracy", mean_of(rows, "default"), ">=", LEAST_ACCURACY)]


if __name__ == "__main__":
    repeat_rows("skew", __doc__, "skew", measure)
