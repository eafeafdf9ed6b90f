"""Lists a worker's own folder of examples: what it contains, and which examples are held out.

    CLASS/FILE, CLASS/SESSION/FILE        one folder per class
    train/CLASS/FILE, test/CLASS/FILE     the same, divided by the owner
    any folders                           if a workload needs no classes

One tenth is held out for evaluation. The name below the class decides: that of the session, or that of the file without
its ending. An example therefore stays held out, or not, when others are added or removed, and recordings of one session
are always together.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from workloads.data import images, videos
from workloads.data.private.class_names import normalize_name

HELD_OUT: Final = 0.1
"""Fraction of the examples that is held out."""
KINDS: Final[Mapping[str, frozenset[str]]] = {
    "images": frozenset(images.ENDINGS),
    "clips": frozenset(videos.ENDINGS),
    "recordings": frozenset({".bin", ".bs2", ".aedat", ".aedat4", ".raw", ".dat", ".npy", ".npz", ".h5", ".hdf5"}),
}
"""Endings of the files in a folder, by kind of data."""
CAPTIONS: Final = "captions.csv"
"""File with lines FILE,CAPTION. A clip may have several lines. FILE is the path of the clip in the folder."""
_HIDDEN_PREFIXES: Final = (".", "@")
_SYSTEM_NAMES: Final = frozenset({"thumbs.db", "lost+found", "__macosx"})
_PARTIAL_ENDINGS: Final = (".part", ".tmp", ".crdownload")
_TRAIN_FOLDER: Final = "train"
_TEST_FOLDERS: Final = ("test", "val", "validation", "valid")
"""Names of the folder that is held out next to `train`. The first one that exists is used."""


@dataclass(frozen=True, slots=True)
class Layout:
    """The kind of data that a workload uses.

    Attributes:
        kinds: some of the keys of `KINDS`.
        by_class: True if the first folder is the class.
        captioned: True if the file `CAPTIONS` is needed.
    """

    kinds: tuple[str, ...]
    by_class: bool = True
    captioned: bool = False


class Example(NamedTuple):
    """A file: its path in the folder, its class, whether it is held out, and its unit."""

    path: str
    label: str = ""
    held_out: bool = False
    unit: str = ""
    """The session, or the file without its ending. A unit is held out as a whole."""


class FolderSummary(NamedTuple):
    """The content of a folder: the most frequent kind of data, the number of such files, and the classes, sorted.

    Files outside the class folders count only if there are no class folders.
    """

    kind: str
    examples: int
    classes: tuple[str, ...]


def summarize_folder(folder: Path) -> FolderSummary:
    """Find out what a folder contains, from the names of its files.

    Raises:
        OSError: if the folder cannot be read.
    """
    return scan_folder(folder)[0]


def scan_folder(folder: Path) -> tuple[FolderSummary, list[str]]:
    """The result of `summarize_folder`, and the names of the files that it counts."""
    kind_of = {ending: kind for kind, endings in KINDS.items() for ending in endings}
    files = [(relative, kind_of[_get_ending(relative)]) for _, relative in _iter_files(folder, kind_of.keys())]
    files = [file for file in files if "/" in file[0]] or files
    counts = {kind: sum(1 for _, file_kind in files if file_kind == kind) for kind in KINDS}
    kind = max(counts, key=counts.__getitem__)
    paths = [relative for relative, file_kind in files if file_kind == kind]
    classes = {normalize_name(path.split("/")[0]) for path in paths if "/" in path}
    return FolderSummary(kind, len(paths), tuple(sorted(classes))), paths


def list_examples(folder: Path, layout: Layout) -> list[Example]:
    """The examples of a folder, sorted by path.

    Raises:
        OSError: if the folder cannot be read.
    """
    endings = frozenset().union(*(KINDS[kind] for kind in layout.kinds))
    examples = []
    for base, relative in _iter_files(folder, endings):
        label, _, name = relative.partition("/") if layout.by_class else ("", "", relative)
        if name:
            unit = _get_unit(name, by_session=layout.by_class)
            held_out = base.lower() != _TRAIN_FOLDER if base else is_held_out(unit)
            path = f"{base}/{relative}" if base else relative
            examples.append(Example(path, normalize_name(label), held_out, unit))
    return sorted(examples)


def _get_unit(name: str, *, by_session: bool) -> str:
    session, _, file = name.partition("/")
    return normalize_name(session if file and by_session else name[: name.rfind(".")])


def is_held_out(unit: str) -> bool:
    """Whether a session, or a file without its ending, is held out if the owner has not divided the data."""
    return int.from_bytes(hashlib.sha256(unit.encode()).digest()[:8], "big") < HELD_OUT * 2.0**64


def _iter_files(folder: Path, endings: Collection[str]) -> Iterator[tuple[str, str]]:
    """Files with one of the endings: the owner's folder `train` or `test`, or "", and the path below it."""
    for base, path in find_splits(folder):
        for relative in _walk(path, "", endings):
            yield base, relative


def find_splits(folder: Path) -> list[tuple[str, Path]]:
    """`train` and `test` if the folder contains these folders and no others, otherwise the folder itself."""
    with os.scandir(folder) as entries:
        folders = [entry.name for entry in entries if may_be_data(entry.name) and _is_folder(entry, linked=True)]
    names = {name.lower(): name for name in folders}
    test_folder = next((name for name in _TEST_FOLDERS if name in names), "")
    only_splits = names.keys() <= {_TRAIN_FOLDER, *_TEST_FOLDERS} and len(names) == len(folders)
    if test_folder and _TRAIN_FOLDER in names and only_splits:
        return [(names[split], folder / names[split]) for split in (_TRAIN_FOLDER, test_folder)]
    return [("", folder)]


def _walk(folder: Path | str, relative: str, endings: Collection[str]) -> Iterator[str]:
    """Paths of files. Links to files are followed, and links to folders only at the top level."""
    try:
        entries = os.scandir(folder)
    except FileNotFoundError:
        if relative:  # it was deleted in the meantime
            return
        raise
    with entries:
        for entry in entries:
            if not may_be_data(entry.name):
                continue
            if _is_folder(entry, linked=not relative):
                yield from _walk(entry.path, f"{relative}{entry.name}/", endings)
            elif _get_ending(entry.name) in endings and _has_content(entry):
                yield relative + entry.name


def may_be_data(name: str) -> bool:
    """Whether a name can belong to data, not to a file of the operating system or an unfinished download."""
    lower = name.lower()
    return not (lower.startswith(_HIDDEN_PREFIXES) or lower in _SYSTEM_NAMES or lower.endswith(_PARTIAL_ENDINGS))


def _is_folder(entry: os.DirEntry[str], *, linked: bool) -> bool:
    try:
        return entry.is_dir(follow_symlinks=linked)
    except OSError:  # a link to itself
        return False


def _has_content(entry: os.DirEntry[str]) -> bool:
    try:
        return entry.is_file() and entry.stat().st_size > 0
    except OSError:  # it was deleted in the meantime
        return False


def _get_ending(name: str) -> str:
    """The ending in lower case. It is computed without `Path`, because a folder may have very many files."""
    return name[max(name.rfind("."), 0) :].lower() if "." in name else ""


listed = list_examples  # its released name
