"""Divides a folder of examples into one folder per worker, for experiments on one machine."""

from __future__ import annotations

import csv
import io
import shutil
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

import numpy as np

from neurofed.errors import ConfigError
from neurofed.storage.files import convert_write_errors, write_atomically
from workloads.data.private.duplicates import group_by
from workloads.data.private.held_out import SIDES_FILE, balance_sides, format_sides, is_held_out, set_sides
from workloads.data.private.label_tables import LABELS
from workloads.data.private.listing import (
    CAPTIONS,
    KINDS,
    Example,
    Layout,
    Listing,
    read_any_layout,
    read_folder,
    read_tree,
)
from workloads.data.private.walk import FolderTree, get_ending, may_be_data, remove_ending
from workloads.partition import Scheme, divide

TEST: Final = "test"
"""The folder with the examples that the owner holds out."""
VALIDATION: Final = "val"
"""The folder with the owner's validation split, if there is one beside the test split."""
_MAX_NAME_BYTES: Final = 255


class Part(NamedTuple):
    """A new folder: its examples by their new paths, and the text of its `labels.csv` if it needs one."""

    examples: Mapping[str, Example]
    labels: str = ""


@dataclass(frozen=True, slots=True)
class FolderPartition:
    """Which worker gets which examples.

    Attributes:
        folder: the folder of the examples.
        listing: how it was read, and what is left out.
        parts: the new folders, by name.
        shared: paths of files that all workers get.
    """

    folder: Path
    listing: Listing
    parts: Mapping[str, Part]
    shared: tuple[str, ...] = ()

    @property
    def files(self) -> int:
        """Number of files in all parts."""
        return sum(len(part.examples) for part in self.parts.values())

    def classes(self) -> dict[str, Counter[str]]:
        """Number of examples of each class, for each part."""
        return {name: Counter(one.label for one in part.examples.values()) for name, part in self.parts.items()}


def partition_folder(
    folder: Path, workers: Sequence[str], scheme: Scheme, seed: int, *, alpha: float, classes: int
) -> FolderPartition:
    """Decide which worker gets which examples. Sessions stay together. No worker gets the owner's test split.

    Args:
        folder: the folder of the examples.
        workers: names of the workers' folders.
        scheme: `iid` gives all workers the same mixture of classes; for the others, see `workloads.partition.divide`.
        seed: the same seed gives the same division.
        alpha: concentration, for the scheme `dirichlet`.
        classes: number of classes per worker, for the scheme `classes`.

    Raises:
        ConfigError: if the layout is ambiguous, or there are not enough examples.
        OSError: if the folder cannot be read.
    """
    captioned, kinds = (folder / CAPTIONS).is_file(), tuple(KINDS)
    listing = read_folder(folder, Layout(kinds, False, True)) if captioned else read_any_layout(folder, kinds)
    test_examples = listing.test_examples() if listing.divided else []
    examples = [
        _name_unit(example, listing, captioned=captioned)
        for example in listing.examples
        if not (listing.divided and example.held_out)
    ]
    examples = balance_sides(examples, listing.settled)
    groups = _form_groups(examples, listing, len(workers) if scheme == "iid" else 0)
    if not groups:
        raise ConfigError(f"{folder}: there are no examples to divide; see `neurofed data check`")
    trainable = [not group[0].held_out for group in groups]
    if sum(trainable) < len(workers):
        raise ConfigError(
            f"{folder} has {len(groups)} sessions or single files to divide, of which {sum(trainable)} are not held "
            f"out, but each of the {len(workers)} workers needs one to train on: add examples, or lower --workers"
        )
    rng = np.random.default_rng(seed)
    if scheme == "iid":
        shares = _balance_classes(groups, len(workers), rng)
    else:
        labels = np.unique([group[0].label for group in groups], return_inverse=True)[1].astype(np.int64)
        shares = [share.tolist() for share in divide(scheme, labels, len(workers), rng, alpha=alpha, classes=classes)]
    _ensure_training(shares, trainable, groups)
    members = {
        name: sorted(example for index in share for example in groups[index])
        for name, share in zip(workers, shares, strict=True)
    }
    if listing.validation:
        members[VALIDATION] = list(listing.validation)
    if test_examples:
        members[TEST] = test_examples
    parts = {name: _arrange(chosen, listing, captioned=captioned) for name, chosen in members.items()}
    return FolderPartition(folder, listing, parts, (CAPTIONS,) if captioned else ())


def _name_unit(example: Example, listing: Listing, *, captioned: bool) -> Example:
    """The example with the unit that it has in a worker's folder, where that decides whether it is held out."""
    unit = remove_ending(example.path) if captioned and listing.splits else listing.entries[example.path].group
    unit = unit or example.unit
    return example._replace(unit=unit, held_out=example.held_out if unit in listing.settled else is_held_out(unit))


def _form_groups(examples: Sequence[Example], listing: Listing, min_shared: int) -> list[list[Example]]:
    """The examples that stay together: those of one session in one class.

    A session spans the classes if a table names it, or if all classes have the same sessions, such as people who show
    every gesture, and there are at least `min_shared` of them. With 0, these sessions do not span classes.
    """
    by_class = group_by(examples, lambda example: (example.label, example.unit))
    units, labels = {unit for _, unit in by_class}, {label for label, _ in by_class}
    all_sessions = all("/" in listing.entries[example.path].name for example in examples)
    if all_sessions and len(by_class) == len(units) * len(labels) and 0 < min_shared <= len(units):
        return list(group_by(examples, lambda example: example.unit).values())
    return list(group_by(examples, lambda one: listing.entries[one.path].group or (one.label, one.unit)).values())


def _balance_classes(groups: Sequence[Sequence[Example]], workers: int, rng: np.random.Generator) -> list[list[int]]:
    """Give each group, the largest first, to the worker with the smallest share of its classes, then of all files."""
    totals = Counter(example.label for group in groups for example in group)
    counts = {label: np.zeros(workers) for label in totals}
    sizes = np.zeros(workers)
    shares: list[list[int]] = [[] for _ in range(workers)]
    for index in sorted(rng.permutation(len(groups)).tolist(), key=lambda index: -len(groups[index])):
        mixture = Counter(example.label for example in groups[index])
        load = np.sum([counts[label] * (count / totals[label] ** 2) for label, count in mixture.items()], axis=0)
        worker = int(np.where(load == load.min(), sizes, np.inf).argmin())
        shares[worker].append(index)
        sizes[worker] += len(groups[index])
        for label, count in mixture.items():
            counts[label][worker] += count
    return shares


def _ensure_training(shares: list[list[int]], trainable: Sequence[bool], groups: Sequence[Sequence[Example]]) -> None:
    """A worker that would hold out everything gets a group from the one with the most, if possible of its class."""
    spare = [[index for index in share if trainable[index]] for share in shares]
    for worker, share in enumerate(shares):
        if not spare[worker]:
            donor = max(range(len(shares)), key=lambda other: len(spare[other]))
            labels = {groups[index][0].label for index in share}
            moved = min(spare[donor], key=lambda index: (groups[index][0].label not in labels, len(groups[index])))
            for lists in (shares, spare):
                lists[donor].remove(moved)
                lists[worker].append(moved)


def _arrange(examples: Sequence[Example], listing: Listing, *, captioned: bool) -> Part:
    """Choose the new paths: CLASS/[SESSION/]FILE if a worker reads that right, else numbered files and a table."""
    if captioned:  # captions name files by their paths
        return Part({example.path: example for example in examples})
    by_path = {}
    for example in examples:
        entry = listing.entries[example.path]
        session = entry.group if entry.group == example.unit else ""
        by_path["/".join(filter(None, (example.label, session, entry.name)))] = example
    if not examples[0].label:
        return Part(by_path if len(by_path) == len(examples) else {example.path: example for example in examples})
    if len(by_path) == len(examples) and _reads_back(by_path):
        return Part(by_path)
    by_path = {f"file-{number}{get_ending(example.path)}": example for number, example in enumerate(examples)}
    text = io.StringIO()
    rows = ((path, example.label, example.unit) for path, example in by_path.items())
    csv.writer(text, quoting=csv.QUOTE_ALL, lineterminator="\n").writerows([("file", "label", "group"), *rows])
    return Part(by_path, text.getvalue())


def _reads_back(by_path: Mapping[str, Example]) -> bool:
    """Whether a folder with these paths gives the same examples. A class may be called `AC/DC`, `.22` or `train`."""
    names = {name for path in by_path for name in path.split("/")}
    if not all(name and "\0" not in name and may_be_data(name) for name in names):
        return False
    if max(len(name.encode(errors="surrogateescape")) for name in names) > _MAX_NAME_BYTES:
        return False
    try:
        listing = read_tree(Path(), FolderTree(sorted(by_path)), Layout(tuple(KINDS)))
    except ConfigError:
        return False
    is_same = [(one.path, one.label) for one in listing.examples] == sorted((p, e.label) for p, e in by_path.items())
    is_test = all(example.held_out for example in by_path.values())
    has_units = all(one.unit == by_path[one.path].unit for one in listing.examples)
    return is_same and not listing.divided and (is_test or has_units)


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
            if part.labels:
                with convert_write_errors(target / name / LABELS):
                    (target / name).mkdir(parents=True, exist_ok=True)
                    (target / name / LABELS).write_text(part.labels, encoding="utf-8")
            if name not in (TEST, VALIDATION) and _needs_sides(examples := list(part.examples.values())):
                write_atomically(target / name / SIDES_FILE, format_sides(examples))
            for path, example in part.examples.items():
                copied += not _link_or_copy(partition.folder / example.path, target / name / path)
                on_file()
    except BaseException:
        for name in partition.parts:
            shutil.rmtree(target / name, ignore_errors=True)
        raise
    return copied


def _needs_sides(examples: Sequence[Example]) -> bool:
    """Whether a worker would choose other sides, by the names or because it sees only its part of each class."""
    by_name = set_sides(examples, {example.unit for example in examples if is_held_out(example.unit)})
    return not examples == by_name == balance_sides(by_name)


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
