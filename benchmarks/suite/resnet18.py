"""Five workers train `resnet18-counts` with the whole ResNet-18 on CIFAR-10 (JPEG)."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from benchmarks.binary_resnet.__main__ import WITH_COUNTS, Experiment, list_counts_targets
from benchmarks.binary_resnet.runs import COUNTS, unpack_cifar10
from benchmarks.pretrained.photos import PhotoSet
from benchmarks.suite.preset_rows import repeat_rows
from benchmarks.support.ledger import Ledger, Row


def measure(ledger: Ledger, work: Path, seeds: Sequence[int], quick: bool) -> tuple[list[Row], list[Row]]:
    """The rows and the targets."""
    photos = PhotoSet.unpack("digits", work) if quick else unpack_cifar10(work)
    jobs = Experiment(photos, work, quick).list_jobs()
    jobs = [(key, job) for key, job in jobs if (key["variant"], key["network"]) == (WITH_COUNTS, COUNTS)]
    rows = [ledger.once(key, job, needed=True) for key, job in jobs if key["seed"] in seeds]
    return rows, list_counts_targets(rows)


if __name__ == "__main__":
    repeat_rows("resnet18", __doc__, "binary_resnet", measure)
