"""The features of photos, and uneven training sets drawn from them."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import numpy as np
import torch
from torch import Tensor

from benchmarks.pretrained.features import read_features
from benchmarks.pretrained.photos import Photos, PhotoSet

_MOST_OF_CLASS = 150
_MOST_SCORED = {"train": 50, "test": 25}
_VALIDATION_EVERY = 3
_DRAWN_SHARE = 0.8
_FRAME = 20
"""A track of GTSRB has 30 frames of one sign. Only this one is used, so that no sign is on both sides."""


class Examples(NamedTuple):
    """Features (N, F) and class indices (N,)."""

    features: Tensor
    labels: Tensor

    def select(self, indices: Tensor) -> Examples:
        """Some of the examples."""
        return Examples(self.features[indices], self.labels[indices])


class FeatureSet(NamedTuple):
    """The examples from which training sets are drawn, other training images for validation, and test images."""

    pool: Examples
    validation: Examples
    test: Examples

    @property
    def classes(self) -> int:
        """The number of classes."""
        return int(self.pool.labels.max()) + 1


def read_set(photos: PhotoSet, settings: dict[str, str]) -> FeatureSet:
    """Each third training image of a class is for validation."""
    pool, validation, test = [], [], []
    for name in photos.classes:
        files = list(_list_files(photos.folder / "train" / name))
        validation.append(files[::_VALIDATION_EVERY][: _MOST_SCORED["train"]])
        pool.append([file for n, file in enumerate(files) if n % _VALIDATION_EVERY][:_MOST_OF_CLASS])
        test.append(list(_list_files(photos.folder / "test" / name))[: _MOST_SCORED["test"]])
    return FeatureSet(*(_read_part(photos, part, settings) for part in (pool, validation, test)))


def _list_files(folder: Path) -> Iterator[Path]:
    for path in sorted(folder.iterdir()):
        yield sorted(path.iterdir())[_FRAME] if path.is_dir() else path


def _read_part(photos: PhotoSet, by_class: Sequence[Sequence[Path]], settings: dict[str, str]) -> Examples:
    labels = torch.tensor([label for label, files in enumerate(by_class) for _ in files])
    part = Photos([file for files in by_class for file in files], labels)
    return Examples(read_features(photos, part, settings), labels)


def score(logits: Tensor, labels: Tensor, training: Examples) -> dict[str, float]:
    """The mean recall, and the accuracy on data that are as uneven as the training examples."""
    sizes = training.labels.bincount()
    correct = (logits.argmax(1) == labels).double()
    recalls = torch.stack([correct[labels == label].mean() for label in range(len(sizes))])
    return {"balanced_accuracy": float(recalls.mean()), "accuracy": float(recalls @ sizes.double() / sizes.sum())}


def draw_long_tail(pool: Examples, ratio: float, seed: int) -> Examples:
    """Most of the pool, with class sizes that fall exponentially by `ratio`. The seed orders the classes."""
    rng = np.random.default_rng(seed)
    sizes = pool.labels.bincount()
    chosen: list[int] = []
    for rank, label in enumerate(rng.permutation(len(sizes))):
        kept = max(2, round(_DRAWN_SHARE * int(sizes[label]) * ratio ** (-rank / (len(sizes) - 1))))
        chosen.extend(rng.permutation((pool.labels == label).nonzero()[:, 0].numpy())[:kept])
    return pool.select(torch.tensor(chosen))
