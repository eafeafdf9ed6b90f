"""Divides a folder of examples into one folder per worker, for experiments on one machine."""

from __future__ import annotations

import contextlib
import functools
import os
import shutil
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

import numpy as np

from neurofed.errors import ConfigError, DataError
from neurofed.storage.files import convert_write_errors, make_folder, write_atomically
from neurofed.storage.modes import find_copy_mode
from neurofed.storage.whole_folders import build_folder
from workloads.data.captions import format_captions
from workloads.data.private.caption_table import CAPTIONS, has_caption_table
from workloads.data.private.check import describe_unusable_classes
from workloads.data.private.content import read_content
from workloads.data.private.duplicates import group_by
from workloads.data.private.folder_files import KINDS
from workloads.data.private.groups import advise_on_sessions
from workloads.data.private.held_out import (
    SIDES_FILE,
    Example,
    GroupName,
    balance_sides,
    enlarge_held_out,
    format_sides,
    is_held_out,
    set_sides,
)
from workloads.data.private.labels.json_tables import NEEDED_COLUMNS
from workloads.data.private.labels.table_names import BINARY_ENDINGS, LABELS, has_label_name, is_table
from workloads.data.private.labels.timed_text import has_time_ranges
from workloads.data.private.listing import Layout, Listing, join_copies, read_folder
from workloads.data.private.parts import Part, arrange_part
from workloads.data.private.reading_options import RECORD_FILE, advise_option, format_options
from workloads.data.private.split_names import ADVICE_WITHOUT_TRAINING
from workloads.data.private.walk import Reason, get_ending, get_name, remove_ending
from workloads.partition import Scheme, divide
from workloads.readers.clip_paths import ClipPath

TEST: Final = "test"
"""The folder with the examples that the owner holds out."""
VALIDATION: Final = "val"
"""The folder with the owner's validation split, if there is one beside the test split."""
_PROSE_NAMES: Final = ("readme", "licen", "copying", "notice")


@dataclass(frozen=True, slots=True)
class FolderPartition:
    """Which worker gets which examples.

    Attributes:
        folder: the folder of the examples.
        listing: how it was read, and what is left out.
        parts: the new folders, by name.
        captions: the text of each part's `captions.csv`, if the folder has one.
        warnings: what makes the parts less useful than they seem.
    """

    folder: Path
    listing: Listing
    parts: Mapping[str, Part]
    captions: Mapping[str, str] = field(default_factory=dict)
    warnings: Sequence[str] = ()

    @property
    def files(self) -> int:
        """Number of files in all parts."""
        return sum(len(part.files) for part in self.parts.values())

    def classes(self) -> dict[str, Counter[str]]:
        """Number of examples of each class, for each part."""
        return {name: Counter(one.label for one in part.examples.values()) for name, part in self.parts.items()}


def partition_folder(
    folder: Path,
    workers: Sequence[str],
    scheme: Scheme,
    seed: int,
    *,
    alpha: float,
    classes: int,
    stated: Mapping[str, Any] | None = None,
) -> FolderPartition:
    """Decide which worker gets which examples. Groups stay together. No worker gets the owner's test split.

    Args:
        folder: the folder of the examples.
        workers: names of the workers' folders.
        scheme: `iid` gives all workers the same mixture of classes; for the others, see `workloads.partition.divide`.
        seed: the same seed gives the same division.
        alpha: concentration, for the scheme `dirichlet`.
        classes: number of classes per worker, for the scheme `classes`.
        stated: the values of `--read`.

    Raises:
        ConfigError: if the layout is ambiguous, or there are not enough examples.
        DataError: if the captions cannot be read.
        OSError: if the folder cannot be read.
    """
    listing = _read_listing(folder, stated)
    if problem := describe_unusable_classes(listing.classes):
        raise ConfigError(f"{folder}: {problem}")
    captioned = bool(listing.captions.path)
    test_examples = listing.test_examples() if listing.divided else []
    examples = [
        _name_unit(example, listing, captioned=captioned)
        for example in listing.examples
        if not (listing.divided and example.held_out)
    ]
    examples = balance_sides(examples, listing.settled)
    examples = enlarge_held_out(examples, listing.settled, len(workers), gives_score=not listing.divided)
    groups = list(group_by(examples, lambda one: one.group).values())
    if not groups:
        advice = ADVICE_WITHOUT_TRAINING if test_examples else "see `neurofed data check`"
        raise ConfigError(f"{folder}: there are no examples to divide; {advice}")
    trainable = [not group[0].held_out for group in groups]
    if listing.divided and sum(trainable) < len(workers) <= len(groups):  # such as one person for each worker
        groups = [set_sides(group, ()) for group in groups]
        examples = set_sides(examples, ())
        trainable = [True] * len(groups)
    if sum(trainable) < len(workers):
        raise ConfigError(_describe_lack_of_groups(folder, listing, trainable, len(workers)))
    warnings = [*listing.list_warnings(), *_check_unread_tables(folder, listing)]
    rng = np.random.default_rng(seed)
    if scheme == "iid":
        shares = _balance_classes(groups, len(workers), rng)
    else:
        mixtures = [Counter(example.label for example in group) for group in groups]
        if mixed := sum(len(mixture) > 1 for mixture in mixtures):
            warnings.append(
                f"{mixed} of {len(groups)} groups have several classes and stay whole, so the workers differ less than "
                f"--partition {scheme} asks for"
            )
        labels = np.unique([mixture.most_common(1)[0][0] for mixture in mixtures], return_inverse=True)[1].astype(
            np.int64
        )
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
    parts = {name: arrange_part(chosen, listing, captioned=captioned) for name, chosen in members.items()}
    captions = {name: format_captions(listing, part.files) for name, part in parts.items() if captioned}
    return FolderPartition(folder, listing, parts, captions, warnings)


def _read_listing(folder: Path, stated: Mapping[str, Any] | None) -> Listing:
    if not (folder / CAPTIONS).is_file():
        listing = _read_all_kinds(folder, stated)
        has_videos = any(get_ending(example.path) in KINDS["clips"] for example in listing.examples)
        if not (has_videos and has_caption_table(folder, has_classes=len(listing.classes) > 1)):
            _refuse_tables_without_classes(folder, listing)
            return listing
    listing = read_folder(folder, Layout(tuple(KINDS), False, True), stated)
    if listing.examples and listing.captions.problem:
        raise DataError(listing.captions.problem)
    return listing


def _read_all_kinds(folder: Path, stated: Mapping[str, Any] | None) -> Listing:
    """The main kind of data, with other kinds that are labelled like it and do not change how it is read."""
    content = read_content(folder, stated)
    main = join_copies(folder, content.listings[content.find_main_kind()])
    alike = {}
    for kind, listing in content.listings.items():
        has_like_classes = len(listing.classes) > 1 or listing.classes & main.classes or not main.classes
        if has_like_classes and not listing.frames and not main.frames:
            alike[kind] = listing
    if len(alike) > 1:
        with contextlib.suppress(ConfigError):
            together = read_folder(folder, Layout(tuple(alike), bool(main.classes)), stated)
            if set(main.examples).issubset(together.examples):
                return together
    return main


def _refuse_tables_without_classes(folder: Path, listing: Listing) -> None:
    """Images without classes suit super-resolution, so beside them only a table that is named after labels counts."""
    if listing.classes:
        return
    has_only_images = all(get_ending(example.path) in KINDS["images"] for example in listing.examples)
    for path, (reason, detail) in listing.left_out.items():
        if reason == Reason.UNUSED_TABLE and (has_label_name(path) or not has_only_images):
            raise ConfigError(
                f"{folder}: the table {path} gives no example a class ({detail}): give it {NEEDED_COLUMNS}, or name "
                f"yours with --read label=TITLE. To divide the files without classes, {advise_option('tables', [])}"
            )


def _check_unread_tables(folder: Path, listing: Listing) -> list[str]:
    """A warning of files that may have labels, but were not recognised as tables of these examples.

    Raises:
        ConfigError: if one has time ranges, and the videos have neither classes nor captions.
    """
    if listing.options.tables is not None:
        return []
    others = sorted(path for path, why in listing.left_out.items() if why.reason == Reason.OTHER_FILE)
    tables = [path for path in others if is_table(path) or get_ending(path) in BINARY_ENDINGS]
    tables = [path for path in tables if not get_name(path).lower().startswith(_PROSE_NAMES)]
    advice = f"To read no table, {advise_option('tables', [])}"
    if tables and listing.captions.path:
        return [f"the parts get only the captions, and no labels from {tables[0]}: for classes, move the captions away"]
    has_videos = any(get_ending(ClipPath.parse(one.path).source) in KINDS["clips"] for one in listing.examples)
    if timed := next((path for path in tables if has_videos and has_time_ranges(folder / path)), ""):
        problem = f"{timed} seems to have time ranges, but names no video: give it the name of its video. {advice}"
        if not listing.classes:
            raise ConfigError(f"{folder}: {problem}")
        return [problem]
    if tables and not listing.classes:
        return [
            f"no example has a class: if {tables[0]} has labels, write them into a {LABELS} with {NEEDED_COLUMNS}. "
            f"{advice}"
        ]
    return []


def _describe_lack_of_groups(folder: Path, listing: Listing, trainable: Sequence[bool], workers: int) -> str:
    problem = (
        f"each of the {workers} workers needs a session or single file to train on, but {folder} has only "
        f"{sum(trainable)} to divide"
    )
    if held_out := len(trainable) - sum(trainable):
        problem += f", because {held_out} of its {len(trainable)} {'is' if held_out == 1 else 'are'} held out"
    problem += ": add examples, or lower --workers"
    return "; ".join(filter(None, (problem, _advise_on_groups(listing))))


def _advise_on_groups(listing: Listing) -> str:
    """How the owner can get more groups, if the safe reading has made few."""
    entries = listing.entries.values()
    if any(ClipPath.parse(entry.path).time_range and not entry.table_group for entry in entries):
        return "the time ranges of a recording are one group: if they are unrelated, give the table a column 'group'"
    return advise_on_sessions(entries, listing.options)


def _name_unit(example: Example, listing: Listing, *, captioned: bool) -> Example:
    """The example with the unit that it has in a worker's folder, where that decides whether it is held out."""
    unit = example.unit
    if captioned and listing.splits and not isinstance(unit, GroupName):
        unit = remove_ending(example.path)
    return example._replace(unit=unit, held_out=example.held_out if unit in listing.settled else is_held_out(unit))


def _get_stratum(example: Example) -> tuple[str, bool]:
    """Images are balanced apart from videos, because a run reads only one of them."""
    return example.label, get_ending(example.path) in KINDS["images"]


def _balance_classes(groups: Sequence[Sequence[Example]], workers: int, rng: np.random.Generator) -> list[list[int]]:
    """Give each group, the largest first, to the worker with the smallest share of its classes, then of all files."""
    totals = Counter(_get_stratum(example) for group in groups for example in group)
    counts = {label: np.zeros(workers) for label in totals}
    sizes = np.zeros(workers)
    shares: list[list[int]] = [[] for _ in range(workers)]
    for index in sorted(rng.permutation(len(groups)).tolist(), key=lambda index: -len(groups[index])):
        mixture = Counter(map(_get_stratum, groups[index]))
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


def write_partition(partition: FolderPartition, target: Path, on_file: Callable[[], object]) -> int:
    """Make the folders, with hard links, or with copies if the disk does not support links.

    The parts are as private as their source, and not more, because a container or a service may have to read them.

    Args:
        partition: which worker gets which examples.
        target: a new or an empty folder outside the one that is divided.
        on_file: called after each file.

    Returns:
        Number of files that were copied.

    Raises:
        ConfigError: if `target` is not such a folder.
        StorageError: if the files cannot be written. `target` is then as before.
        OSError: if an example cannot be read.
    """
    if target.resolve().is_relative_to(partition.folder.resolve()):
        raise ConfigError(f"{target} is inside {partition.folder}; choose a folder outside it")
    mode = _find_mode(partition, target)
    with build_folder(target, mode) as draft:
        return sum(_write_part(partition, name, draft / name, mode, on_file) for name in partition.parts)


def _write_part(partition: FolderPartition, name: str, folder: Path, mode: int, on_file: Callable[[], object]) -> int:
    """Returns the number of files that were copied."""
    part = partition.parts[name]
    make_folder(folder, mode)
    if partition.captions:
        write_atomically(folder / CAPTIONS, partition.captions[name].encode(), mode)
    if part.labels:
        write_atomically(folder / LABELS, part.labels.encode(), mode)
    if part.options:
        write_atomically(folder / RECORD_FILE, f"{format_options(part.options)}\n".encode(), mode)
    if name not in (TEST, VALIDATION) and _needs_sides(examples := list(part.examples.values())):
        write_atomically(folder / SIDES_FILE, format_sides(examples), mode)
    copied = 0
    for path, source in part.files.items():
        make_folder((folder / path).parent, mode)
        copied += not _link_or_copy(partition.folder / source, folder / path)
        on_file()
    return copied


def _find_mode(partition: FolderPartition, target: Path) -> int:
    """The mode for all but the examples, which keep their own. Tables count, because labels become folder names."""
    examples = (partition.folder / source for part in partition.parts.values() for source in part.files.values())
    folders = {example.resolve().parent for example in examples}
    tables = [path for path in partition.folder.rglob("*") if is_table(path.name) and path.is_file()]
    return find_copy_mode([partition.folder, *folders, *tables], target)


def _needs_sides(examples: Sequence[Example]) -> bool:
    """Whether a worker would choose other sides, by the names or because it sees only its part of each class."""
    by_name = set_sides(examples, {example.unit for example in examples if is_held_out(example.unit)})
    return not examples == by_name == balance_sides(by_name)


def _link_or_copy(source: Path, target: Path) -> bool:
    """Make a hard link, or a copy if that fails. Returns True for a link."""
    try:
        target.hardlink_to(source.resolve())
    except OSError:
        create = functools.partial(os.open, mode=find_copy_mode([source], target))
        with source.open("rb") as file, convert_write_errors(target), open(target, "xb", opener=create) as copy:
            shutil.copyfileobj(file, copy)
        with contextlib.suppress(OSError):  # with the same time, the copy shares the original's entries in the cache
            status = source.stat()
            os.utime(target, ns=(status.st_atime_ns, status.st_mtime_ns))
        return False
    return True
