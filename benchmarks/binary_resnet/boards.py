"""The preset `resnet18-counts` on real workers: the accuracy of small ones, and the memory of a large one."""

from __future__ import annotations

import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path

import numpy as np

from benchmarks.pretrained.federation import describe_run, run_in_processes
from benchmarks.pretrained.photos import WORKERS, PhotoSet
from benchmarks.support.ledger import Row
from neurofed.local_fleet import TEST_FOLDER

_FEW_IMAGES, _TEST_IMAGES = 200, 1000
_MANY_IMAGES = (5400, 4170)
"""The memory depends on the batch. These give the preset's whole batch, and the largest one of a single kernel call."""
BOARD_MIB = 800
"""What a board with 1 GB leaves to a worker. That is less than the default limit of its service."""


def try_boards(photos: PhotoSet, settings: Mapping[str, str]) -> Row:
    """The accuracy of five workers with few images, and the peak memory of a worker with many."""
    with tempfile.TemporaryDirectory(dir=photos.folder.parent) as work:
        parts = _deal(photos, Path(work), [_FEW_IMAGES] * WORKERS)
        accuracy = run_in_processes(describe_run("resnet18-counts", 0, settings), parts)["accuracy"]
    return {
        "images_per_worker": _FEW_IMAGES,
        "accuracy": accuracy,
        "worker_peak_mib": measure_peak_mib(photos, settings),
    }


def measure_peak_mib(photos: PhotoSet, settings: Mapping[str, str]) -> float:
    """The peak memory of the largest worker, in a run of one round and its masked head refit."""
    run = describe_run("resnet18-counts", 0, settings)
    run.rounds = 1
    sizes = [*_MANY_IMAGES, *[_FEW_IMAGES] * (WORKERS - len(_MANY_IMAGES))]
    with tempfile.TemporaryDirectory(dir=photos.folder.parent) as work:
        return float(run_in_processes(run, _deal(photos, Path(work), sizes))["worker_peak_mib"])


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
