"""Reads a folder of examples: which files are examples, of which class, and which of them are held out.

    CLASS/FILE, CLASS/SESSION/FILE        one folder per class
    train/CLASS/FILE, CLASS/train/FILE    the same, divided by the owner
    FILE and labels.csv                   a table gives the classes
    any folders                           if a workload needs no classes

Unless the owner has divided the data, the name below the class decides whether an example is held out: that of the
session, or that of the file without its ending. So its side in a listing stays when others are added or removed. A
worker corrects these sides for its run, see `held_out`.

`walk` finds the files, `layouts` their splits and classes, and `label_tables` the classes that no folder gives.
"""

from __future__ import annotations

import os
import re
import stat
import statistics
from collections import Counter
from collections.abc import Collection, Container, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final, NamedTuple

from workloads.data import images, videos
from workloads.data.private.class_names import normalize_name
from workloads.data.private.held_out import HELD_OUT as HELD_OUT  # noqa: PLC0414 (a released path)
from workloads.data.private.held_out import SIDES_FILE, balance_sides, read_sides
from workloads.data.private.held_out import Example as Example  # noqa: PLC0414 (a released path)
from workloads.data.private.held_out import is_held_out as is_held_out  # noqa: PLC0414 (a released path)
from workloads.data.private.label_tables import apply_tables, find_table_split, is_table
from workloads.data.private.layouts import Entry, recognise_layout
from workloads.data.private.split_names import TEST_SPLITS, TRAIN, VALIDATION_SPLITS, is_container
from workloads.data.private.walk import FolderTree, LeftOut, Reason, get_ending, remove_ending, walk_folder

KINDS: Final[Mapping[str, frozenset[str]]] = {
    "images": frozenset(images.ENDINGS),
    "clips": frozenset(videos.ENDINGS),
    "recordings": frozenset({".bin", ".bs2", ".aedat", ".aedat4", ".raw", ".dat", ".npy", ".npz", ".h5", ".hdf5"}),
}
"""Endings of the files in a folder, by kind of data."""
CAPTIONS: Final = "captions.csv"
"""File with lines FILE,CAPTION. A clip may have several lines. FILE is the path of the clip in the folder."""
_ARCHIVE_ENDINGS: Final = frozenset({".zip", ".tar", ".gz", ".tgz", ".bz2", ".xz", ".zst", ".7z", ".rar"})
_FRAME_NAME = re.compile(r"([0-9]+(?:[_-][0-9]+)*)[_-]([0-9]+)\.\w+")
_MAX_NAMES: Final = 3
"""Number of names that a summary gives for each reason."""


@dataclass(frozen=True, slots=True)
class Layout:
    """The kind of data that a workload uses.

    Attributes:
        kinds: some of the keys of `KINDS`.
        by_class: True if examples need classes.
        captioned: True if the file `CAPTIONS` is needed.
    """

    kinds: tuple[str, ...]
    by_class: bool = True
    captioned: bool = False


@dataclass(frozen=True, slots=True)
class Listing:
    """Everything in a folder. A file is an example, a table that was used, or left out, alone or with its folder.

    Attributes:
        description: the layout that was recognised, for the user.
        examples: sorted by path.
        entries: how each example was found, by its path.
        tables: paths of the tables that were used.
        left_out: the reason for each other path. That of a folder ends with a slash.
        unused_rows: the place of each row of a table that was not used, and the reason.
        splits: the folders of the owner's splits that are used, those for training first.
        divided: whether the owner chose the examples that are held out.
        ungrouped_tracks: whether names look like TRACK_FRAME, but each file is held out on its own.
        settled: the units whose sides `data split` has chosen, with regard to the folders of all workers.
        validation: the owner's validation split, if another split is held out. These are not among `examples`.
    """

    description: str
    examples: list[Example]
    entries: Mapping[str, Entry]
    tables: Sequence[str]
    left_out: Mapping[str, LeftOut]
    unused_rows: Sequence[tuple[str, str]]
    splits: Sequence[str]
    divided: bool
    ungrouped_tracks: bool
    settled: Collection[str] = ()
    validation: Sequence[Example] = ()

    def balance(self) -> Listing:
        """The listing with the sides that a run from random or pretrained weights gives the examples."""
        return self if self.divided else replace(self, examples=balance_sides(self.examples, self.settled))

    def test_examples(self) -> list[Example]:
        """The examples to score a model on, marked as held out: those of the owner's test split, or else all."""
        return [example._replace(held_out=True) for example in self.examples if example.held_out or not self.divided]

    def describe_left_out(self, reasons: Container[Reason] = frozenset(Reason) - {Reason.SYSTEM}) -> list[str]:
        """For each of the reasons, a line with the number of files and folders, and the first names."""
        lines = []
        for reason in Reason:
            paths = {
                path: why.detail for path, why in self.left_out.items() if why.reason == reason and reason in reasons
            }
            by_folder = reason == Reason.UNUSED_FOLDER
            names = sorted({detail if by_folder and path[-1] != "/" else path for path, detail in paths.items()})
            if names:
                more = " and others" if len(names) > _MAX_NAMES else ""
                count = (
                    f"files: {len(paths)}" if by_folder and not any(path[-1] == "/" for path in paths) else len(paths)
                )
                lines.append(f"{reason} ({count}): {', '.join(names[:_MAX_NAMES])}{more}")
        return lines


class FolderSummary(NamedTuple):
    """The content of a folder: the most frequent kind of data, the number of such files, and the classes, sorted.

    Files without a class count only if no file has one.
    """

    kind: str
    examples: int
    classes: tuple[str, ...]


def read_folder(folder: Path, layout: Layout) -> Listing:
    """Recognise the layout of a folder, and account for each file in it.

    Raises:
        ConfigError: if the layout is ambiguous, or the file with the sides is damaged.
        OSError: if the folder cannot be read.
    """
    return read_tree(folder, _find_files(folder), layout)


def list_examples(folder: Path, layout: Layout) -> list[Example]:
    """The examples of a folder, sorted by path. Errors are those of `read_folder`."""
    return read_folder(folder, layout).examples


def summarize_folder(folder: Path) -> FolderSummary:
    """Find out what a folder contains, from the names of its files. Errors are those of `read_folder`."""
    return scan_folder(folder)[0]


def scan_folder(folder: Path) -> tuple[FolderSummary, Listing]:
    """The result of `summarize_folder`, and the listing that it counts."""
    tree = _find_files(folder)
    endings = Counter(map(get_ending, tree.files))
    kinds = [kind for kind in KINDS if not KINDS[kind].isdisjoint(endings)] or [next(iter(KINDS))]
    listings = {kind: read_any_layout(folder, (kind,), tree) for kind in kinds}
    classes = {kind: {example.label for example in listings[kind].examples} - {""} for kind in kinds}
    kind = max(kinds, key=lambda kind: (bool(classes[kind]), len(listings[kind].examples)))
    return FolderSummary(kind, len(listings[kind].examples), tuple(sorted(classes[kind]))), listings[kind]


def read_any_layout(folder: Path, kinds: tuple[str, ...], tree: FolderTree | None = None) -> Listing:
    """As `read_folder`, if the workload is not known: with classes if the folder has any."""
    tree = tree or _find_files(folder)
    listing = read_tree(folder, tree, Layout(kinds))
    return listing if listing.examples else read_tree(folder, tree, Layout(kinds, False, CAPTIONS in tree.files))


def find_splits(folder: Path) -> list[tuple[str, Path]]:
    """The folders `train` and `test`, in any spelling, if they divide the folder. Otherwise the folder itself."""
    splits = read_folder(folder, Layout(tuple(KINDS), by_class=False)).splits
    return [(name, folder / name) for name in splits if (folder / name).is_dir()] or [("", folder)]


def is_archive(path: str) -> bool:
    """Whether a file's name is that of an archive."""
    return get_ending(path) in _ARCHIVE_ENDINGS


def _find_files(folder: Path) -> FolderTree:
    """As `walk_folder`, but empty files and broken links are left out if they have the ending of an example."""
    if is_archive(folder.name) and folder.is_file():
        raise NotADirectoryError(0, "it is an archive: unpack it, and use the new folder", str(folder))
    tree, endings, prefix = walk_folder(folder), frozenset().union(*KINDS.values()), f"{folder}/"
    for path in tree.files:
        ending = get_ending(path)
        if (not ending or ending in endings or is_table(path)) and (problem := _find_file_problem(prefix + path)):
            is_other = not ending and problem.reason != Reason.LINK
            tree.left_out[path] = LeftOut(Reason.OTHER_FILE) if is_other else problem
    tree.files = [path for path in tree.files if path not in tree.left_out]
    return tree


def _find_file_problem(path: str) -> LeftOut | None:
    try:
        status = os.stat(path)  # noqa: PTH116  # `Path` would take longer than the call
    except OSError as error:
        if Path(path).is_symlink():
            return LeftOut(Reason.LINK, f"its target cannot be opened: {error.strerror}")
        return LeftOut(Reason.UNREADABLE, error.strerror or str(error))
    if not stat.S_ISREG(status.st_mode):
        return LeftOut(Reason.UNREADABLE, "it is not a regular file")
    return None if status.st_size else LeftOut(Reason.UNREADABLE, "it is empty")


def read_tree(folder: Path, tree: FolderTree, layout: Layout) -> Listing:
    """As `read_folder`, for files that are known. Only tables are opened."""
    endings = frozenset().union(*(KINDS[kind] for kind in layout.kinds))
    files, tables, used_tables, left_out = [], [], [], dict(tree.left_out)
    for path in tree.files:
        if (ending := get_ending(path)) in endings:
            files.append(path)
        elif layout.captioned and path == CAPTIONS:
            used_tables.append(path)
        elif layout.by_class and is_table(path):
            tables.append(path)
        else:
            left_out[path] = LeftOut(Reason.ARCHIVE) if is_archive(path) else LeftOut(Reason.OTHER_FILE, ending)
    split_tables = any(map(find_table_split, tables))
    arrangement = recognise_layout(files, tree.subfolders, by_class=layout.by_class, split_tables=split_tables)
    entries, split_folders = arrangement.entries, arrangement.split_folders
    left_out.update(_explain_outside(files, entries))
    report = apply_tables(folder, tables, entries)
    left_out.update(report.left_out)
    found_splits = {entry.split for entry in entries}
    if layout.by_class:
        left_out = _explain_unlabelled(entries, has_tables=bool(report.used)) | left_out
        entries = [entry for entry in entries if entry.label]
    test_split = _choose_test_split(entries, found_splits, split_folders.values())
    validation_splits = {entry.split for entry in entries if entry.split in VALIDATION_SPLITS} - {test_split}
    for entry in entries:
        if entry.split not in ("", TRAIN, test_split, *validation_splits):
            left_out[entry.path] = LeftOut(Reason.UNUSED_FOLDER, _name_split(entry, split_folders))
    entries = [entry for entry in entries if entry.path not in left_out]
    # Where a released version held out files by their names, they keep their sides. It could not read PPM and PGM.
    keeps_sides = arrangement.pattern == "CLASS/FILE" and not report.used
    has_tracks = layout.by_class and _find_groups(entries)
    ungrouped = has_tracks and keeps_sides and get_ending(entries[0].path) not in (".ppm", ".pgm")
    has_sides = left_out.pop(SIDES_FILE, None) and layout.by_class
    sides, examples = read_sides(folder / SIDES_FILE) if has_sides else {}, []
    validation = []
    for entry in entries:
        unit = (not ungrouped and entry.group) or _get_unit(entry.name, by_session=layout.by_class)
        if entry.split in validation_splits:
            validation.append(Example(entry.path, entry.label, True, unit))
            continue
        held_out = entry.split == test_split if test_split else sides.get(unit, is_held_out(unit))
        examples.append(Example(entry.path, entry.label, held_out, unit))
    splits = [path for split in (TRAIN, test_split) for path in split_folders if split_folders[path] == split]
    pattern = arrangement.pattern
    if report.used and not any(entry.path.endswith(f"{entry.label}/{entry.name}") for entry in entries):
        pattern = pattern.replace("CLASS/", "")
    held_out_names = ", ".join(path for path in splits if split_folders[path] != TRAIN) or test_split
    description = [
        pattern,
        *(f"labels from {path} ({', '.join(titles) or 'no titles'})" for path, titles in report.used.items()),
        *(["files TRACK_FRAME of one track are a session"] if has_tracks and not ungrouped else []),
        f"held out: {held_out_names or ('as `data split` chose' if sides else 'a tenth, by name')}",
    ]
    if validation:
        description.append(f"validation: {', '.join(sorted(validation_splits))}")
    return Listing(
        "; ".join(description),
        sorted(examples),
        {entry.path: entry for entry in entries},
        [*used_tables, *report.used],
        left_out,
        report.unused_rows,
        splits,
        bool(test_split),
        ungrouped,
        sides.keys(),
        sorted(validation),
    )


def _explain_outside(files: Sequence[str], entries: Sequence[Entry]) -> dict[str, LeftOut]:
    """The files that are in no split, each with the first of its folders that has no entry."""
    if len(files) == len(entries):
        return {}
    inside = {entry.path for entry in entries}
    parents = {path[: path.rfind("/") + 1] for path in inside}
    used = {parent[: end + 1] for parent in parents for end, char in enumerate(parent) if char == "/"}
    reasons = {}
    for path in files:
        if path not in inside:
            unused = (path[:end] for end, char in enumerate(path) if char == "/" and path[: end + 1] not in used)
            name = next(unused, "")
            reasons[path] = LeftOut(Reason.UNUSED_FOLDER, name) if name else LeftOut(Reason.BESIDE_CLASSES)
    return reasons


def _explain_unlabelled(entries: Sequence[Entry], *, has_tables: bool) -> dict[str, LeftOut]:
    labelled = {"", *(entry.split for entry in entries if entry.label)}
    return {
        entry.path: LeftOut(Reason.NO_LABEL if has_tables or entry.split not in labelled else Reason.BESIDE_CLASSES)
        for entry in entries
        if not entry.label
    }


def _choose_test_split(entries: Sequence[Entry], with_files: Collection[str], named: Collection[str]) -> str:
    """The split that is held out, or "" if the names of the examples decide.

    `test/unknown/` does not beat a `val` with real classes. An empty folder is the way to hold out nothing.
    """
    classes: dict[str, set[str]] = {}
    for entry in entries:
        classes.setdefault(entry.split, set()).add(entry.label)
    labelled = [split for split in TEST_SPLITS if split in classes]
    known = [split for split in labelled if classes[split] & classes.get(TRAIN, set())]
    is_unlabelled = any(split in with_files for split in TEST_SPLITS)
    empty = [split for split in TEST_SPLITS if split in named and not is_unlabelled]
    return next(iter(known or labelled or empty), "")


def _name_split(entry: Entry, split_folders: Mapping[str, str]) -> str:
    names = (path for path, split in split_folders.items() if split == entry.split and f"{path}/" in entry.path)
    return next(names, entry.split)


def _find_groups(entries: Sequence[Entry]) -> bool:
    """Make sessions of tracks, and none of folders like `CLASS/images`. Returns whether there are tracks.

    Files are the frames of tracks if most are named like `00003_00017.ppm`, and each track counts them from 0 or 1.
    """
    train = [entry for entry in entries if entry.split in ("", TRAIN)]
    if all("/" in entry.name and is_container(entry.name.partition("/")[0]) for entry in train):
        for entry in train:
            entry.name = entry.name.partition("/")[2]
    names = [(entry, match) for entry in train if not entry.group and (match := _FRAME_NAME.fullmatch(entry.name))]
    frames: dict[tuple[str, str], list[int]] = {}
    for entry, match in names:
        frames.setdefault((entry.label, match[1]), []).append(int(match[2]))
    counted = sum(len(numbers) for numbers in frames.values() if len(numbers) > 1 and max(numbers) <= 2 * len(numbers))
    # With one track in a class, the names are CLASS_NUMBER.
    if 2 * counted <= len(train) or statistics.median(Counter(label for label, _ in frames).values()) < 2:
        return False
    for entry, match in names:
        entry.group = f"{entry.label}-{match[1]}"  # each class counts its tracks from 0, and must hold out others
    return True


def _get_unit(name: str, *, by_session: bool) -> str:
    session, _, file = name.partition("/")
    return normalize_name(session if file and by_session else remove_ending(name))


listed = list_examples  # its released name
