"""Arranges a share of a listing as a folder of its own, which is read back as the same examples without any guess.

A part is CLASS/[GROUP/]FILE if its names allow that. Otherwise it has numbered files and a table.
"""

from __future__ import annotations

import csv
import io
import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from types import MappingProxyType
from typing import Any, Final, NamedTuple

from neurofed.errors import ConfigError
from workloads.data.private.class_names import normalize_name
from workloads.data.private.folder_files import KINDS
from workloads.data.private.held_out import Example
from workloads.data.private.labels.table_names import LABELS
from workloads.data.private.listing import Layout, Listing, read_tree
from workloads.data.private.pairs import LARGE_FOLDER, SMALL_FOLDER
from workloads.data.private.reading_options import PAIRS, ReadingOptions
from workloads.data.private.walk import FolderTree, get_ending, get_name, remove_ending
from workloads.readers.clip_paths import ClipPath
from workloads.readers.file_names import may_be_data

_MAX_NAME_BYTES: Final = 255
_MAX_STEM_CHARS: Final = 40


class Part(NamedTuple):
    """A new folder.

    Attributes:
        examples: the examples, with their units in this folder, by their new paths.
        labels: the text of its `labels.csv`, if it needs one.
        files: the old path of each file, by its new path.
        options: the values of the reading options that are recorded in it.
    """

    examples: Mapping[str, Example]
    labels: str = ""
    files: Mapping[str, str] = MappingProxyType({})
    options: Mapping[str, Any] = MappingProxyType({})


def arrange_part(examples: Sequence[Example], listing: Listing, *, captioned: bool) -> Part:
    """Choose the new paths of some examples of a listing."""
    if examples[0].partner:
        return _arrange_pairs(examples, listing)
    by_path = {_find_new_path(example, listing): example for example in examples}
    options: dict[str, Any] = {}
    if examples[0].label:
        if len(by_path) < len(examples) or not _reads_back(by_path, listing):
            return _arrange_with_table(examples, listing)
        options = {"layout": "CLASS/FILE", "sessions": "across-classes", **_record_classes(listing)}
    elif captioned or len(by_path) < len(examples):  # captions name files by their paths
        by_path = {example.path: example for example in examples}
    return Part(by_path, "", {path: example.path for path, example in by_path.items()}, options)


def _record_classes(listing: Listing) -> dict[str, Any]:
    """The options of each part that has classes."""
    return {"tracks": False} | ({"keep_unlabelled": True} if listing.options.keep_unlabelled else {})


def _arrange_pairs(examples: Sequence[Example], listing: Listing) -> Part:
    """HR/NAME and LR/NAME. Pairs of one name, from two folders of a split, are numbered."""
    names = [remove_ending(listing.entries[example.path].name) for example in examples]
    if len(set(names)) < len(names):
        names = [f"{name}-{number}" for number, name in enumerate(names)]
    by_path, files = {}, {}
    for name, example in zip(names, examples, strict=True):
        path = f"{LARGE_FOLDER}/{name}{get_ending(example.path)}"
        by_path[path] = example
        files[path] = example.path
        files[f"{SMALL_FOLDER}/{name}{get_ending(example.partner)}"] = example.partner
    options = {"layout": PAIRS, "tracks": False} if listing.options.layout == PAIRS else {}
    return Part(by_path, "", files, options)


def _find_new_path(example: Example, listing: Listing) -> str:
    entry = listing.entries[example.path]
    session, _, rest = entry.name.partition("/")
    if rest and entry.group == normalize_name(session):
        return f"{entry.label}/{entry.name}"
    name = rest if rest and entry.group and not entry.table_group else entry.name  # the group replaces the session
    return "/".join(filter(None, (entry.label, entry.group, name)))


def _reads_back(by_path: Mapping[str, Example], listing: Listing) -> bool:
    """Whether a folder with these paths gives the same examples. A class may be called `AC/DC`, `.22` or `train`.

    The layout must be clear even without its record, which a copy may lose.
    """
    names = {name for path in by_path for name in path.split("/")}
    if listing.frames or not all(name and "\0" not in name and may_be_data(name) for name in names):
        return False
    if max(len(name.encode(errors="surrogateescape")) for name in names) > _MAX_NAME_BYTES:
        return False
    options = ReadingOptions(**_record_classes(listing))
    try:
        again = read_tree(Path(), FolderTree(sorted(by_path)), Layout(tuple(KINDS)), options)
    except ConfigError:
        return False
    wanted = {path: (example.label, listing.entries[example.path].group) for path, example in by_path.items()}
    return not again.divided and wanted == {path: (entry.label, entry.group) for path, entry in again.entries.items()}


def _arrange_with_table(examples: Sequence[Example], listing: Listing) -> Part:
    clips = [ClipPath.parse(example.path) for example in examples]
    names: dict[str, str] = {}
    files: dict[str, str] = {}
    for number, source in enumerate(dict.fromkeys(clip.source for clip in clips)):
        stem = re.sub(r"[^A-Za-z0-9_-]", "_", remove_ending(get_name(source)))[:_MAX_STEM_CHARS]
        name = f"file-{number}-{stem}"
        if source in listing.frames:
            files.update({f"{name}/{get_name(frame)}": frame for frame in listing.frames[source]})
        else:
            name += get_ending(source)
            files[name] = source
        names[source] = name
    titles = ["file", "label", "group"]
    if any(clip.time_range for clip in clips):
        titles += ["start", "end"]
    text = io.StringIO()
    writer = csv.writer(text, quoting=csv.QUOTE_ALL, lineterminator="\n")
    writer.writerow(titles)
    by_path = {}
    for example, clip in zip(examples, clips, strict=True):
        name = names[clip.source]
        group = listing.entries[example.path].group
        writer.writerow([name, example.label, group, *(f"{time_s:.6f}" for time_s in clip.time_range or ())])
        by_path[clip._replace(source=name).format()] = example._replace(unit=group or remove_ending(name))
    options: dict[str, Any] = {"layout": "FILE", "tables": [LABELS], **_record_classes(listing)}
    if listing.frames:
        options["frame_rate"] = clips[0].frame_rate
    return Part(by_path, text.getvalue(), files, options)
