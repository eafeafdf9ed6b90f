"""The preset `resnet18-counts` on real workers: the accuracy of small ones, and the memory of a large one."""

from __future__ import annotations

import tempfile
from collections.abc import Sequence
from pathlib import Path

import numpy as np

from benchmarks.pretrained.federation import describe_run, run_in_processes
from benchmarks.pretrained.photos import WORKERS, PhotoSet
from benchmarks.support.ledger import Row
from neurofed.local_fleet import TEST_FOLDER

_FEW_IMAGES, _TEST_IMAGES = 200, 1000
_MANY_IMAGES = 5400
"""Enough for the preset's whole batch, on which the memory depends."""


def try_boards(photos: PhotoSet) -> Row:
    """The accuracy of five workers with few images, and the peak memory of a worker with many."""
    run = describe_run("resnet18-counts", 0, {})
    with tempfile.TemporaryDirectory(dir=photos.folder.parent) as work:
        small = run_in_processes(run, _deal(photos, Path(work, "small"), [_FEW_IMAGES] * WORKERS))
        run.rounds = 1
        large = run_in_processes(
            run, _deal(photos, Path(work, "large"), [_MANY_IMAGES] + [_FEW_IMAGES] * (WORKERS - 1))
        )
    return {
        "images_per_worker": _FEW_IMAGES,
        "accuracy": small["accuracy"],
        "worker_peak_mib": large["worker_peak_mib"],
    }


def _deal(photos: PhotoSet, parts: Path, sizes: Sequence[int]) -> Path:
    rng = np.random.default_rng(0)
    train, test = (rng.permutation(sorted(map(str, photos.folder.glob(f"{split}/*/*")))) for split in ("train", "test"))
    shares = {f"worker-{number}": share for number, share in enumerate(np.split(train, np.cumsum(sizes))[:-1])}
    for name, files in {**shares, TEST_FOLDER: test[:_TEST_IMAGES]}.items():
        for file in map(Path, files):
            link = parts / name / file.parent.name / file.name
            link.parent.mkdir(parents=True, exist_ok=True)
            link.hardlink_to(file)
    return parts
