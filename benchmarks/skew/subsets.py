"""Small subsets of real data, and the workers' folders of them."""

from __future__ import annotations

import shutil
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import cast

import numpy as np
from support.datasets import write_digits

from benchmarks.binary_resnet.runs import unpack_cifar10
from benchmarks.pretrained.photos import PhotoSet
from benchmarks.real_video import clip_sets
from workloads import partition

EVEN, DIRICHLET, FEW_CLASSES, CENTRAL = "even", "Dirichlet 0.1", "two classes each", "central"
_SCHEMES = {EVEN: "iid", DIRICHLET: "dirichlet", FEW_CLASSES: "classes", CENTRAL: "iid"}
_MAX_CLASSES = 10
_MIN_WORKER_EXAMPLES = 10


@dataclass(frozen=True, slots=True)
class Subset:
    """Some examples of a set's first ten classes, and the preset that learns them.

    Validation examples are further ones of the training part, of other people or tracks if the set names them.
    """

    name: str
    examples: int
    preset: str
    workload: str = "image-classification"
    settings: Mapping[str, str] = field(default_factory=dict)
    workers: int = 5
    scored: int = 1000
    """Most examples for validation, and for the test."""
    fold: int = 0
    """Which fifth of the training part is for validation."""

    def create_parts(self, work: Path) -> Path:
        """A folder with `train`, `validation` and `test`. They are the same for all seeds."""
        target = work / f"{self.name}-{self.examples}-{self.fold}"
        if target.exists():
            return target
        source = self._unpack(work)
        classes = sorted(folder.name for folder in (source / "train").iterdir())[:_MAX_CLASSES]
        files = _shuffle_files(source / "train", classes)
        groups = list(dict.fromkeys(file.parts[1] for file in files))
        validators = set(groups[self.fold :: 5])
        parts = {
            "train": [file for file in files if file.parts[1] not in validators][: self.examples],
            "validation": [file for file in files if file.parts[1] in validators][: self.scored],
        }
        links = {part / file: source / "train" / file for part, chosen in parts.items() for file in chosen}
        for file in _shuffle_files(source / "test", classes)[: self.scored]:
            links["test" / file] = source / "test" / file
        return _link_files(links, target)

    def divide(self, work: Path, split: str, seed: int) -> Path:
        """The workers' folders. Each has an empty folder `test`, so that it holds nothing out."""
        source = self.create_parts(work) / "train"
        target = source.with_name(f"{split}-{seed}")
        if not target.exists():
            classes = sorted(folder.name for folder in source.iterdir())
            files = _shuffle_files(source, classes)
            labels = np.array([classes.index(file.parts[0]) for file in files])
            workers = 1 if split == CENTRAL else self.workers
            scheme = cast(partition.Scheme, _SCHEMES[split])
            rng = np.random.default_rng(seed)
            shares = partition.divide(scheme, labels, workers, rng, alpha=0.1, classes=2, min_size=_MIN_WORKER_EXAMPLES)
            owned = [(number, files[index]) for number, share in enumerate(shares) for index in share]
            _link_files({f"worker-{number}/train" / file: source / file for number, file in owned}, target)
        for worker in target.iterdir():
            (worker / "test").mkdir(exist_ok=True)
        return target

    def _unpack(self, work: Path) -> Path:
        if self.name == "digits":
            return write_digits(work / "digits", classes=_MAX_CLASSES)
        if self.name == "cifar10":
            return unpack_cifar10(work).folder
        if self.workload == "tclsta":
            return clip_sets.unpack(self.name, work)
        return PhotoSet.unpack(self.name, work).folder


def _shuffle_files(folder: Path, classes: Sequence[str]) -> list[Path]:
    files = sorted(file.relative_to(folder) for name in classes for file in (folder / name).rglob("*.*"))
    return [files[index] for index in np.random.default_rng(0).permutation(len(files))]


def _link_files(links: Mapping[Path, Path], target: Path) -> Path:
    partial = target.with_name(f"{target.name}.partial")
    shutil.rmtree(partial, ignore_errors=True)
    for link, file in links.items():
        (partial / link).parent.mkdir(parents=True, exist_ok=True)
        (partial / link).symlink_to(file.resolve())
    return partial.rename(target)
