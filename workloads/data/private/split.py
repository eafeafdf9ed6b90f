"""Divides a folder of examples into one folder per worker, for experiments on one machine."""

from __future__ import annotations

import shutil
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import numpy as np

from neurofed.errors import ConfigError
from neurofed.storage.files import convert_write_errors
from workloads.data.private.check import group_by
from workloads.data.private.listing import (
    CAPTIONS,
    KINDS,
    Example,
    Layout,
    find_splits,
    list_examples,
    summarize_folder,
)
from workloads.partition import Scheme, divide

TEST: Final = "test"
"""The folder with the examples that the owner holds out."""


@dataclass(frozen=True, slots=True)
class FolderPartition:
    """Which worker gets which examples.

    Attributes:
        folder: the folder of the examples.
        parts: for each new folder, the examples by their new paths.
        shared: paths of files that all workers get.
    """

    folder: Path
    parts: Mapping[str, Mapping[str, Example]]
    shared: tuple[str, ...] = ()

    @property
    def files(self) -> int:
        """Number of files in all parts."""
        return sum(map(len, self.parts.values()))

    def classes(self) -> dict[str, Counter[str]]:
        """Number of examples of each class, for each part."""
        return {name: Counter(example.label for example in part.values()) for name, part in self.parts.items()}


def partition_folder(
    folder: Path, workers: Sequence[str], scheme: Scheme, seed: int, *, alpha: float, classes: int
) -> FolderPartition:
    """Decide which worker gets which examples. Sessions stay together. No worker gets the owner's `test` folder.

    Args:
        folder: the folder of the examples.
        workers: names of the workers' folders.
        scheme: how to divide, see `workloads.partition.divide`.
        seed: the same seed gives the same division.
        alpha: concentration, for the scheme `dirichlet`.
        classes: number of classes per worker, for the scheme `classes`.

    Raises:
        ConfigError: if there are not enough examples.
        OSError: if the folder cannot be read.
    """
    captioned = (folder / CAPTIONS).is_file()
    by_class = bool(summarize_folder(folder).classes) and not captioned
    examples = list_examples(folder, Layout(tuple(KINDS), by_class))
    has_splits = bool(find_splits(folder)[0][0])

    def by_new_path(chosen: Sequence[Example]) -> dict[str, Example]:
        # Captions name files by their paths, so those paths must not change.
        strip_split = has_splits and not captioned
        return {example.path.partition("/")[2] if strip_split else example.path: example for example in chosen}

    test_examples = [example for example in examples if has_splits and example.held_out]
    worker_examples = [example for example in examples if not (has_splits and example.held_out)]
    units = group_by(worker_examples, lambda example: (example.label, example.unit))
    if not units:
        raise ConfigError(f"{folder}: there are no examples to divide; see `neurofed data check`")
    labels = np.unique([label for label, _ in units], return_inverse=True)[1].astype(np.int64)
    try:
        shares = divide(scheme, labels, len(workers), np.random.default_rng(seed), alpha=alpha, classes=classes)
    except ValueError as error:
        raise ConfigError(f"{folder} has {len(units)} sessions or single files to divide: {error}") from None
    members = list(units.values())
    parts = {
        name: by_new_path([example for unit in share for example in members[unit]])
        for name, share in zip(workers, shares, strict=True)
    }
    if test_examples:
        parts[TEST] = by_new_path(test_examples)
    return FolderPartition(folder, parts, (CAPTIONS,) if captioned else ())


def write_partition(partition: FolderPartition, target: Path, on_file: Callable[[], object]) -> int:
    """Make the folders, with hard links, or with copies if the disk does not support links.

    Args:
        partition: which worker gets which examples.
        target: a new or an empty folder outside the one that is divided.
        on_file: called after each file.

    Returns:
        Number of files that were copied.

    Raises:
        ConfigError: if `target` is not such a folder.
        StorageError: if the files cannot be written. Those already written are removed.
        OSError: if an example cannot be read.
    """
    if target.exists() and (not target.is_dir() or any(target.iterdir())):
        raise ConfigError(f"{target} exists and is not an empty folder; choose a new one")
    if target.resolve().is_relative_to(partition.folder.resolve()):
        raise ConfigError(f"{target} is inside {partition.folder}; choose a folder outside it")
    copied = 0
    try:
        for name, part in partition.parts.items():
            for path in partition.shared:
                _link_or_copy(partition.folder / path, target / name / path)
            for path, example in part.items():
                copied += not _link_or_copy(partition.folder / example.path, target / name / path)
                on_file()
    except BaseException:
        for name in partition.parts:
            shutil.rmtree(target / name, ignore_errors=True)
        raise
    return copied


def _link_or_copy(source: Path, target: Path) -> bool:
    """Make a hard link, or a copy if that fails. Returns True for a link."""
    with convert_write_errors(target):
        target.parent.mkdir(parents=True, exist_ok=True)
    try:
        target.hardlink_to(source.resolve())
    except OSError:
        with source.open("rb") as file, convert_write_errors(target), target.open("xb") as copy:
            shutil.copyfileobj(file, copy)
        return False
    return True
