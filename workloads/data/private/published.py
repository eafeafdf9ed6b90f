"""Gives the clips of UCF101 and HMDB51 their classes and their official splits, as the archives unpack."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final, NamedTuple

from neurofed.errors import ConfigError, DataError
from neurofed.options.reading_rules import ReadingRules
from workloads.data import videos
from workloads.data.private.class_names import normalize_name
from workloads.data.private.layouts import Arrangement, Entry
from workloads.data.private.reading_options import ReadingOptions
from workloads.data.private.walk import LeftOut, Reason, get_ending, get_name, get_parent, remove_ending
from workloads.data.published_lists import UCF_NAME, find_source_video, read_hmdb_list, read_ucf_list

_UCF_LIST: Final = re.compile(r"(train|test)list0([1-9])\.txt")
_HMDB_LIST: Final = re.compile(r"(.+)_test_split([1-9])\.txt")
_UCF_FOLDER: Final = "ucfTrainTestlist"
"""It has the lists for recognition. Those for detection have the same names, and only 24 classes."""


@dataclass(slots=True)
class ListReport:
    """What was done with the published lists of a folder.

    Attributes:
        paths: those of the lists of all folds. They are not read as tables of labels.
        description: for the user; empty if the lists give no splits.
        left_out: the clips that the fold does not use, or the lists if they are not used.
        unused_rows: for each list that names missing clips, the first such place and the reason.
    """

    paths: Sequence[str] = ()
    description: str = ""
    left_out: dict[str, LeftOut] = field(default_factory=dict)
    unused_rows: list[tuple[str, str]] = field(default_factory=list)


class _List(NamedTuple):
    """A list of UCF101 has the clips of one split, and one of HMDB51 those of one class."""

    path: str
    fold: int
    split: str = ""
    label: str = ""


def apply_published_lists(
    folder: Path, tables: Sequence[str], arrangement: Arrangement, options: ReadingOptions
) -> ListReport:
    """Change the arrangement as the lists among some tables say. The owner's own folders of splits come first.

    Raises:
        ConfigError: if a list cannot be read, or the folder lacks the lists of the fold.
    """
    if options.rules < ReadingRules.V0_9:
        return ListReport()
    entries = arrangement.entries
    name, lists = _find_lists(tables, entries)
    paths = [one.path for one in lists]
    if not lists or any(entry.split for entry in entries):
        if options.fold:
            raise ConfigError(
                "the option fold needs the lists of UCF101 or HMDB51, and no folders of splits: remove it"
            )
        if not options.layout and _is_wrapped(entries):
            _label_by_parents(arrangement)
        unused = LeftOut(Reason.UNUSED_TABLE, "the folders give the splits")
        return ListReport(paths, left_out=dict.fromkeys(paths, unused))
    chosen = _select_fold(name, lists, options)
    report = ListReport(paths, f"fold {chosen[0].fold} of the lists of {name}")
    splits = _read_splits(folder, chosen, entries, report)
    if not options.layout:
        _label_by_parents(arrangement)
    unlisted = LeftOut(Reason.NOT_LISTED, f"fold {chosen[0].fold}")
    report.left_out = {entry.path: unlisted for entry in entries if not splits.get(entry.path)}
    arrangement.entries = [replace(entry, split=splits[entry.path]) for entry in entries if splits.get(entry.path)]
    return report


def _find_lists(tables: Sequence[str], entries: Sequence[Entry]) -> tuple[str, list[_List]]:
    """The name of the data set, and its lists of all folds. Lists count only beside clips that fit them."""
    ucf = [_List(path, int(name[2]), split=name[1]) for path in tables if (name := _UCF_LIST.fullmatch(get_name(path)))]
    hmdb = [
        _List(path, int(name[2]), label=name[1]) for path in tables if (name := _HMDB_LIST.fullmatch(get_name(path)))
    ]
    if not ucf and not hmdb:
        return "", []
    clips = [_identify_clip(entry.path) for entry in entries if get_ending(entry.path) in videos.ENDINGS]
    if ucf and any(label and UCF_NAME.fullmatch(stem) for label, stem in clips):
        return "UCF101", ucf
    if {label for label, _ in clips} & {one.label for one in hmdb}:
        return "HMDB51", hmdb
    return "", []


def _select_fold(name: str, lists: Sequence[_List], options: ReadingOptions) -> list[_List]:
    lists = [one for one in lists if get_name(get_parent(one.path)) == _UCF_FOLDER] or lists
    folds = sorted({one.fold for one in lists})
    fold = options.fold or folds[0]
    chosen = [one for one in lists if one.fold == fold]
    if not chosen:
        raise ConfigError(f"the option fold is {fold}, but the lists of {name} have {folds}: choose one of these")
    missing = {"train", "test"} - {one.split for one in chosen}
    if name == "UCF101" and missing and options.tables is None:
        raise ConfigError(f"{missing.pop()}list0{fold}.txt of UCF101 is missing: put it beside {chosen[0].path}")
    return chosen


def _read_splits(folder: Path, lists: Sequence[_List], entries: Sequence[Entry], report: ListReport) -> dict[str, str]:
    """The split of each listed entry, by its path."""
    by_clip: dict[tuple[str, str], list[str]] = {}
    for entry in entries:
        by_clip.setdefault(_identify_clip(entry.path), []).append(entry.path)
    splits: dict[str, str] = {}
    for one in lists:
        missing = []
        for line, clip, split in _read_list(folder, one):
            found = by_clip.get(_identify_clip(clip), [])
            if split and not found:
                missing.append((line, clip))
            for path in found:
                if splits.setdefault(path, split) != split:
                    raise ConfigError(
                        f"{one.path}, line {line}: another line gives {clip} another split: keep one of them"
                    )
        if missing:
            (line, clip), *others = missing
            further = f" (further such lines: {len(others)})" if others else ""
            report.unused_rows.append((f"{one.path}, line {line}", f"there is no example {clip!r}{further}"))
    return splits


def _read_list(folder: Path, one: _List) -> Iterator[tuple[int, str, str]]:
    """The number, the path CLASS/FILE and the split of each line."""
    try:
        if one.label:
            yield from ((line, f"{one.label}/{clip}", split) for line, clip, split in read_hmdb_list(folder / one.path))
        else:
            yield from ((line, clip, one.split) for line, clip in read_ucf_list(folder / one.path))
    except DataError as error:
        raise ConfigError(
            f"{str(error).replace(str(folder / one.path), one.path)}: restore the published list"
        ) from None


def _identify_clip(path: str) -> tuple[str, str]:
    """The class and the stem. The clips may have been converted to another format."""
    name = normalize_name(get_name(path))
    return normalize_name(get_name(get_parent(path))), remove_ending(name) if get_ending(
        name
    ) in videos.ENDINGS else name


def _is_wrapped(entries: Sequence[Entry]) -> bool:
    """Whether one folder, such as `UCF-101`, has the folders of the classes that the clips' names state."""
    if len({entry.label for entry in entries}) != 1 or not all("/" in entry.name for entry in entries):
        return False
    clips = (_identify_clip(entry.path) for entry in entries)
    return all(re.search(rf"_{re.escape(label)}(_g\d+)?$", find_source_video(stem)) for label, stem in clips)


def _label_by_parents(arrangement: Arrangement) -> None:
    for entry in arrangement.entries:
        entry.label = _identify_clip(entry.path)[0]
        entry.name = get_name(entry.path)
    wrappers = {get_parent(get_parent(entry.path)) for entry in arrangement.entries}
    arrangement.pattern = f"{wrappers.pop()}/CLASS/FILE".lstrip("/") if len(wrappers) == 1 else "CLASS/FILE"
