"""Chooses which of the owner's splits is held out, and which entries are in no split that is used."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence

from workloads.data.private.manifest import Entry
from workloads.data.private.split_names import TEST_SPLITS, TRAIN, VALIDATION_SPLITS
from workloads.data.private.walk import (
    LeftOut,
    Reason,
)


def select_splits(
    entries: Sequence[Entry], split_folders: Mapping[str, str], *, by_class: bool, has_tables: bool
) -> tuple[str, dict[str, LeftOut]]:
    """The test split, or ""; and the entries that are left out, because they have no class or their split is unused."""
    found_splits = {entry.split for entry in entries}
    left_out = {}
    if by_class:
        left_out = _explain_unlabelled(entries, has_tables=has_tables)
        entries = [entry for entry in entries if entry.label]
    test_split = _choose_test_split(entries, found_splits, split_folders.values())
    used = {"", TRAIN, test_split, *VALIDATION_SPLITS}
    for entry in entries:
        if entry.split not in used:
            left_out[entry.path] = LeftOut(Reason.UNUSED_FOLDER, _name_split(entry, split_folders))
    return test_split, left_out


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
    classes: dict[str, set[str]] = defaultdict(set)
    for entry in entries:
        classes[entry.split].add(entry.label)
    labelled = [split for split in TEST_SPLITS if split in classes]
    known = [split for split in labelled if classes[split] & classes.get(TRAIN, set())]
    is_unlabelled = any(split in with_files for split in TEST_SPLITS)
    empty = [split for split in TEST_SPLITS if split in named and not is_unlabelled]
    return next(iter(known or labelled or empty), "")


def _name_split(entry: Entry, split_folders: Mapping[str, str]) -> str:
    names = (path for path, split in split_folders.items() if split == entry.split and f"{path}/" in entry.path)
    return next(names, entry.split)
