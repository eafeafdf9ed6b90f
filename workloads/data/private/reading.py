"""The steps from a folder's files to its manifest: layout, labels or captions, splits, groups and frames."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from neurofed.errors import ConfigError
from workloads.data.private.caption_table import CaptionTable, apply_captions
from workloads.data.private.class_names import means_unlabelled, normalize_name
from workloads.data.private.folder_files import KINDS, sort_files
from workloads.data.private.formats import choose_format, list_formats
from workloads.data.private.frame_entries import find_frames, join_into_folders, label_by_folders
from workloads.data.private.groups import assign_groups
from workloads.data.private.label_tables import apply_tables
from workloads.data.private.labels.assignment import TableReport
from workloads.data.private.labels.table_names import is_split_table
from workloads.data.private.layouts import apply_layout, recognise_layout
from workloads.data.private.manifest import Arrangement, Entry
from workloads.data.private.pairs import Pairing, find_pairs
from workloads.data.private.published import ListFormat, ListReport, apply_lists, find_lists, unwrap_classes
from workloads.data.private.reading_options import (
    DEFAULT_FRAME_RATE,
    PAIRS,
    ReadingOptions,
    advise_option,
)
from workloads.data.private.split_choice import select_splits
from workloads.data.private.walk import (
    FolderTree,
    LeftOut,
    Reason,
    get_ending,
    get_parent,
)
from workloads.readers.clip_paths import ClipPath

_MAX_NAMED_TABLES: Final = 3


@dataclass(slots=True)
class Reading:
    """What is known of a folder's examples before any is held out. `Listing` describes the attributes."""

    arrangement: Arrangement
    entries: list[Entry]
    report: TableReport
    left_out: dict[str, LeftOut]
    test_split: str = ""
    has_tracks: bool = False
    frames: dict[str, list[str]] = field(default_factory=dict)
    lists: ListReport = field(default_factory=ListReport)
    captions: CaptionTable = field(default_factory=CaptionTable)
    partners: Mapping[str, str] = field(default_factory=dict)


def read_manifest(
    folder: Path,
    tree: FolderTree,
    kinds: tuple[str, ...],
    options: ReadingOptions,
    *,
    by_class: bool,
    captioned: bool,
    as_frames: bool,
) -> Reading:
    """Read the entries of some kinds of data. With `as_frames`, they are folders of images, and not files.

    Raises:
        ConfigError: if the layout is ambiguous, or labels cannot be used.
    """
    pairing = None if by_class else look_for_pairs(folder, tree, kinds, options)
    used_kinds = ("images",) if as_frames or pairing else kinds
    files, tables, left_out = sort_files(tree, used_kinds, options, by_class=by_class)
    if pairing:
        files = sorted(pairing.partners)
        left_out.update(pairing.left_out)
    arrangement = _arrange_pairs(pairing) if pairing else _arrange(files, tables, tree, options, by_class=by_class)
    left_out.update(_explain_outside(files, arrangement.entries))
    reading = Reading(arrangement, arrangement.entries, TableReport(), left_out)
    reading.partners = pairing.partners if pairing else {}
    if by_class:
        _read_labels(folder, tables, reading, options)
    if captioned:
        _read_captions(folder, tree, reading, options)
    if reading.report.names_folders and not as_frames:
        reading.entries = label_by_folders(arrangement.entries, reading.entries)
    unlabelled = {} if options.keep_unlabelled else _clear_unlabelled(reading.entries)
    reading.test_split, unused = select_splits(
        reading.entries, arrangement.split_folders, by_class=by_class, has_tables=bool(reading.report.used)
    )
    left_out.update(unused | unlabelled)
    reading.entries = [entry for entry in reading.entries if entry.path not in left_out]
    if by_class:
        reading.has_tracks = assign_groups(reading.entries, options)
    if as_frames:
        _convert_to_clips(reading, files, options.frame_rate or DEFAULT_FRAME_RATE)
    return reading


def look_for_pairs(folder: Path, tree: FolderTree, kinds: tuple[str, ...], options: ReadingOptions) -> Pairing | None:
    """The pairs of a small and a large image. Only the kinds of an upscaler have any, and no other stated layout."""
    if set(kinds) - {"clips"} != {"images"} or options.layout not in ("", PAIRS):
        return None
    return find_pairs(folder, [path for path in tree.files if get_ending(path) in KINDS["images"]])


def _arrange_pairs(pairing: Pairing) -> Arrangement:
    if not pairing.partners:
        advice = f"correct them, or if they are no pairs, {advise_option('layout', 'CLASS/FILE')}"
        raise ConfigError(f"{pairing.describe_failure()}; {advice}")
    return pairing.arrange()


def _arrange(
    files: Sequence[str], tables: Sequence[str], tree: FolderTree, options: ReadingOptions, *, by_class: bool
) -> Arrangement:
    if options.layout == PAIRS:
        raise ConfigError(
            f"the layout {PAIRS} needs super-resolution, and images such as LR/1.png and HR/1.png: remove that option"
        )
    if options.layout:
        return apply_layout(options.layout, files, tree.subfolders, by_class=by_class)
    return recognise_layout(files, tree.subfolders, by_class=by_class, split_tables=any(map(is_split_table, tables)))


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


def _clear_unlabelled(entries: Sequence[Entry]) -> dict[str, LeftOut]:
    """Take the label from the entries whose label says that they have none, and return the reason for each."""
    names = set(filter(means_unlabelled, {entry.label for entry in entries}))
    reasons = {}
    for entry in entries:
        if entry.label in names:
            reasons[entry.path] = LeftOut(Reason.UNLABELLED, entry.label)
            entry.label = ""
    return reasons


def _read_labels(folder: Path, tables: Sequence[str], reading: Reading, options: ReadingOptions) -> None:
    reading.lists = _read_lists(folder, tables, reading.arrangement, options)
    others = sorted(set(tables).difference(reading.lists.paths))
    reading.entries, reading.report = apply_tables(folder, others, reading.arrangement.entries, options)
    reading.left_out.update(reading.lists.left_out | reading.report.left_out)


def _read_lists(folder: Path, tables: Sequence[str], arrangement: Arrangement, options: ReadingOptions) -> ListReport:
    """Change the arrangement as the lists of a published data set say. The owner's own folders of splits come first."""
    sources = list_formats(ListFormat)
    lists = {source: find_lists(source, tables, arrangement.entries) for source in sources}
    is_divided = any(entry.split for entry in arrangement.entries)
    report = ListReport()
    if not is_divided and (chosen := choose_format([one for one in sources if lists[one]], "the folder", options)):
        report = apply_lists(chosen, folder, lists[chosen], arrangement, options)
    elif options.fold:
        raise ConfigError("the option fold needs the lists of a published set, and no folders of splits: remove it")
    elif not options.layout:
        unwrap_classes(sources, arrangement)
    unused = [path for paths in lists.values() for path in paths if path not in report.paths]
    why = LeftOut(Reason.UNUSED_TABLE, "the folders give the splits" if is_divided else "other lists give the splits")
    return replace(report, paths=[*report.paths, *unused], left_out=report.left_out | dict.fromkeys(unused, why))


def _read_captions(folder: Path, tree: FolderTree, reading: Reading, options: ReadingOptions) -> None:
    reading.entries, reading.report, reading.captions = apply_captions(folder, tree.files, reading.entries, options)
    reading.left_out.pop(reading.captions.path, None)
    reading.left_out.update(reading.report.left_out)


def _convert_to_clips(reading: Reading, files: Sequence[str], frame_rate: float) -> None:
    """Keep an entry for each folder of frames, or each time range of one. Other images are left out."""
    sequences = find_frames(files)
    folders = reading.entries if reading.report.names_folders else join_into_folders(reading.entries)
    reading.entries = []
    for entry in folders:
        clip = ClipPath.parse(entry.path)._replace(frame_rate=frame_rate)
        if clip.source in sequences:
            reading.frames[clip.source] = sequences[clip.source]
            reading.entries.append(replace(entry, path=clip.format()))
    used = {path for frames in reading.frames.values() for path in frames}
    for path in files:
        if path not in used and get_parent(path) not in reading.left_out:
            reading.left_out.setdefault(path, LeftOut(Reason.OTHER_FILE, get_ending(path)))


def describe_reading(reading: Reading, options: ReadingOptions) -> list[str]:
    """How the entries were found, for the user."""
    pattern = reading.arrangement.pattern
    used = reading.report.used
    if used and not any(f"/{entry.label}/" in normalize_name(f"/{entry.path}") for entry in reading.entries):
        pattern = pattern.replace("CLASS/", "")
    parts = [pattern, *filter(None, [reading.lists.description]), *list(used.values())[:_MAX_NAMED_TABLES]]
    if len(used) > _MAX_NAMED_TABLES:
        parts.append(f"further tables: {len(used) - _MAX_NAMED_TABLES}")
    if reading.frames:
        rate = f"{options.frame_rate:g}" if options.frame_rate else f"an assumed frame_rate of {DEFAULT_FRAME_RATE:g}"
        parts.append(f"{len(reading.frames)} folders of frames are videos, at {rate} frames a second")
    clips = (ClipPath.parse(entry.path) for entry in reading.entries if used and "#" in entry.path)
    if ranges := Counter(clip.source for clip in clips if clip.time_range):
        parts.append(f"{ranges.total()} time ranges of {len(ranges)} recording{'s' * (len(ranges) > 1)}")
    return parts
