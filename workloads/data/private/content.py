"""Finds out what a folder contains if no workload is named: which kinds of data, and with which labels."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

from neurofed.errors import ConfigError
from workloads.data.private.caption_table import find_caption_table
from workloads.data.private.folder_files import KINDS, find_files
from workloads.data.private.listing import Layout, Listing, load_checked_options, read_tree
from workloads.data.private.reading import look_for_pairs
from workloads.data.private.reading_options import (
    PAIRS,
    ReadingOptions,
    advise_option,
)
from workloads.data.private.walk import (
    FolderTree,
    Reason,
    get_ending,
)


class FolderSummary(NamedTuple):
    """The content of a folder: the most frequent kind of data, the number of such files, and the classes, sorted.

    Files without a class count only if no file has one.
    """

    kind: str
    examples: int
    classes: tuple[str, ...]


class FolderContent(NamedTuple):
    """Each kind of data in a folder, as the workloads for that kind read it.

    Attributes:
        listings: by kind, the main one first.
        errors: why each other kind that has files cannot be read.
        files: the number of files of each kind.
    """

    listings: dict[str, Listing]
    errors: dict[str, ConfigError]
    files: Mapping[str, int]

    def summarize(self, kind: str) -> FolderSummary:
        """Count the examples of one of the listings."""
        listing = self.listings[kind]
        return FolderSummary(kind, len(listing.examples), tuple(sorted(listing.classes)))

    def find_usable_kind(self) -> str:
        """As `find_main_kind`, but an error in one kind does not hide the classes of another."""
        with_classes = (kind for kind, listing in self.listings.items() if len(listing.classes) > 1)
        return next(with_classes, "") or self.find_main_kind()

    def find_main_kind(self) -> str:
        """The kind to use if no workload is named. Raises the `ConfigError` of a kind that would be the main one."""
        main = next(iter(self.listings), "")
        for kind, error in self.errors.items():
            if not main:
                raise error
            listing = self.listings[main]
            if not listing.frames and (self.files[kind] > len(listing.examples) or not listing.classes):
                raise error
        return main


def summarize_folder(folder: Path) -> FolderSummary:
    """Find out what a folder contains, from the names of its files. Errors are those of `read_folder`."""
    return scan_folder(folder)[0]


def scan_folder(folder: Path) -> tuple[FolderSummary, Listing]:
    """The result of `summarize_folder`, and the listing that it counts."""
    content = read_content(folder)
    kind = content.find_main_kind()
    return content.summarize(kind), content.listings[kind]


def read_content(folder: Path, stated: Mapping[str, Any] | None = None) -> FolderContent:
    """Read each kind of data on its own, so that none hides another. Arguments and errors are as in `read_folder`.

    It does not look for copies, so it opens no example for that.
    """
    tree = find_files(folder)
    options = load_checked_options(folder, tree, stated)
    endings = Counter(map(get_ending, tree.files))
    files = {kind: sum(endings[ending] for ending in KINDS[kind]) for kind in KINDS}
    listings: dict[str, Listing] = {}
    errors: dict[str, ConfigError] = {}
    for kind in KINDS:
        photos = listings.get("images")
        may_have_frames = "images" in errors or (photos and any(entry.group for entry in photos.entries.values()))
        try:
            if files[kind] or not any(files.values()):
                listings[kind] = _read_any_layout(folder, tree, (kind,), options)
            elif kind == "clips" and may_have_frames:
                listing = read_tree(folder, tree, Layout((kind,)), options)
                if listing.examples:
                    listings[kind] = listing
        except ConfigError as error:
            errors[kind] = error
    ranked = sorted(listings.items(), key=lambda item: _rank_listing(item[1]), reverse=True)
    return FolderContent(dict(ranked), errors, files)


def _rank_listing(listing: Listing) -> tuple[int, ...]:
    """Labelled data come first. Sessions of numbered images are mainly clips only if a table or the owner says so."""
    has_stated_frames = bool(listing.frames and (listing.names_folders or listing.options.frame_rate))
    return min(2, len(listing.classes)), has_stated_frames, len(listing.examples)


def _read_any_layout(folder: Path, tree: FolderTree, kinds: tuple[str, ...], options: ReadingOptions) -> Listing:
    """The listing if the workload is not known: with classes if the folder has any."""
    pairing = look_for_pairs(folder, tree, kinds, options)
    if pairing and (pairing.is_certain or options.layout == PAIRS):
        return read_tree(folder, tree, Layout(kinds, by_class=False), options)
    listing = _read_any_labels(folder, tree, kinds, options)
    if pairing:
        advice = f"if they are classes, {advise_option('layout', 'CLASS/FILE')}"
        return replace(listing, doubts=[*listing.doubts, f"{pairing.describe_failure()}; {advice}"])
    return listing


def _read_any_labels(folder: Path, tree: FolderTree, kinds: tuple[str, ...], options: ReadingOptions) -> Listing:
    try:
        listing = read_tree(folder, tree, Layout(kinds), options)
    except ConfigError:
        if not find_caption_table(folder, tree.files, has_classes="clips" not in kinds):
            raise
        return read_tree(folder, tree, Layout(kinds, False, True), options)
    if listing.examples:
        return listing
    captions = find_caption_table(folder, tree.files, has_classes="clips" not in kinds)
    unlabelled = read_tree(folder, tree, Layout(kinds, False, bool(captions)), options)
    tables = {path: why for path, why in listing.left_out.items() if why.reason == Reason.UNUSED_TABLE}
    tables.pop(captions, None)
    return replace(unlabelled, left_out={**unlabelled.left_out, **tables}, doubts=[*listing.doubts, *unlabelled.doubts])
