"""Finds the example that a cell of a table means. It only compares names, so it follows no path and fetches no URL."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cached_property
from typing import NamedTuple
from urllib.parse import unquote

from workloads.data.private.class_names import normalize_name
from workloads.data.private.manifest import Entry
from workloads.data.private.split_names import TRAIN, unify_split
from workloads.data.private.walk import get_ending, get_name, get_parent, remove_ending
from workloads.readers import videos

_ABSOLUTE = re.compile(r"/|[A-Za-z]:/|\w+://")
_RELATIVE_START = re.compile(r"^(\.\.?/)+")
_CUT_CLIP = re.compile(r"(.{11})_([0-9]{6})_([0-9]{6})\.\w+")
"""A clip may be named after its video, and the seconds at which it was cut out, as those of Kinetics are."""


class Naming(NamedTuple):
    """Another way in which a program names files. It counts only for a cell that names no file as it stands.

    Attributes:
        parse_cell: the path that a cell means, or "" if the program has not written this cell.
        rename_file: if the program renames files, the new name of a file. `parse_cell` then returns such a name.
    """

    parse_cell: Callable[[str], str]
    rename_file: Callable[[str], str] | None = None


class FileIndex:
    """Entries by what a cell may have: a path from here or from another machine, an address, a name, or a number.

    Attributes:
        has_folders: whether the entries are folders, whose names have no ending.
        has_clips: whether any entry `is_clip`.
    """

    def __init__(self, entries: Iterable[Entry], namings: Sequence[Naming] = (), *, has_folders: bool = False) -> None:
        self.has_folders = has_folders
        self.has_clips = False
        self._namings = namings
        self._by_new_name: dict[Callable[[str], str], dict[str, list[Entry]]] = {}
        self._by_path: dict[str, Entry] = {}
        self._by_stem: dict[str, list[Entry]] = {}
        self._splits: set[str] = set()
        for entry in entries:
            name = get_name(entry.path)
            self._by_path[normalize_name(entry.path)] = entry
            self._by_stem.setdefault(_simplify_stem(name if has_folders else remove_ending(name)), []).append(entry)
            if source := _CUT_CLIP.fullmatch(name):
                self._by_stem.setdefault(_simplify_stem(source[1]), []).append(entry)
            self.has_clips = self.has_clips or self.is_clip(entry)
            self._splits.add(unify_split(entry.split))
        self._splits.discard("")

    def list_paths(self) -> list[str]:
        """The paths of all entries."""
        return [entry.path for entry in self._by_path.values()]

    def is_clip(self, entry: Entry) -> bool:
        """Whether an entry can have time ranges."""
        return self.has_folders or get_ending(entry.path) in videos.ENDINGS

    def find(self, cell: str, table: str, split: str = "") -> list[Entry]:
        """The entries that fit best. `table` is the table's path, and `split` that of the row, if known."""
        name = _RELATIVE_START.sub("", normalize_name(cell).replace("\\", "/")).rstrip("/")
        if not name:
            return []
        table_folder = table[: table.rfind("/") + 1]
        found = self._find_path(name, table_folder, split)
        if not found and _ABSOLUTE.match(name) and not (path := decode_address(name)).endswith("/"):
            found = self._find_path(path, table_folder, split)
        return found or self._find_by_namings(name, table_folder, split)

    def _find_by_namings(self, cell: str, table_folder: str, split: str) -> list[Entry]:
        for naming in self._namings:
            if not (name := naming.parse_cell(cell)):
                continue
            if naming.rename_file:
                found = self._index_new_names(naming.rename_file).get(name, [])
            else:
                found = self._find_path(name, table_folder, split)
            if found:
                return found
        return []

    def _index_new_names(self, rename: Callable[[str], str]) -> dict[str, list[Entry]]:
        if rename not in self._by_new_name:
            renamed = self._by_new_name[rename] = {}
            for path, entry in self._by_path.items():
                renamed.setdefault(rename(get_name(path)), []).append(entry)
        return self._by_new_name[rename]

    def _find_path(self, name: str, table_folder: str, split: str) -> list[Entry]:
        if exact := self._by_path.get(table_folder + name) or ("/" in name and self._by_path.get(name)):
            return [exact]
        folders, _, base = name.rpartition("/")
        found = []
        if folders:
            parents = dict.fromkeys((_fold(get_name(folders.rstrip("/"))), ""))
            near = (entry for parent in parents for entry in _find_name(self._by_parent.get(parent, {}), base))
            found = [entry for entry in near if _have_same_end(get_parent(entry.path), folders)]
        if not found and (not folders or _ABSOLUTE.match(name)):
            found = _find_name(self._by_stem, base)
        split = unify_split(split)
        if split in self._splits or (self._splits and split == TRAIN):  # `1.png` may be in both train and test
            same = [entry for entry in found if unify_split(entry.split) == split]
            found = same if same or not folders else found
        if len(found) > 1:
            found = [entry for entry in found if entry.path.startswith(table_folder)] or found
        if len(found) > 1:
            found = [one for one in found if base in (get_name(one.path), get_name(remove_ending(one.path)))] or found
        return found

    @cached_property
    def _by_parent(self) -> dict[str, dict[str, list[Entry]]]:
        """`_by_stem` for each name of a folder. Thousands of sessions may each have a `1.jpg`."""
        parents: dict[str, dict[str, list[Entry]]] = {}
        for stem, entries in self._by_stem.items():
            for entry in entries:
                parents.setdefault(_fold(get_name(get_parent(entry.path))), {}).setdefault(stem, []).append(entry)
        return parents


def decode_address(address: str) -> str:
    """A URL or an absolute path without its query and its percent escapes."""
    return normalize_name(unquote(address.partition("?")[0]))


def find_cut_range(path: str) -> tuple[int, int] | None:
    """The seconds at which a clip was cut out of a longer video, if its name has them."""
    cut = _CUT_CLIP.fullmatch(get_name(path))
    return (int(cut[2]), int(cut[3])) if cut else None


def _find_name(by_stem: Mapping[str, list[Entry]], name: str) -> list[Entry]:
    """The entries with a name, which may lack its ending."""
    if found := by_stem.get(_simplify_stem(name)):
        return found
    alike = by_stem.get(_simplify_stem(remove_ending(name)), ())
    return [entry for entry in alike if _fold(get_name(entry.path)) == _fold(name)]


def _fold(text: str) -> str:
    return normalize_name(text).casefold()


def _simplify_stem(stem: str) -> str:
    """Spreadsheets remove leading zeros, and Windows ignores case."""
    return stem.lstrip("0") if stem.isdigit() else _fold(stem)


def _have_same_end(first: str, second: str) -> bool:
    """Whether one path of folders is the end of the other."""
    return all(
        a == b for a, b in zip(*(filter(None, _fold(path).split("/")[::-1]) for path in (first, second)), strict=False)
    )
