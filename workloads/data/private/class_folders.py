"""Finds where new training examples of a class belong, in any layout that has a folder for each class."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from neurofed.errors import ConfigError
from neurofed.options.own_data import is_class_name
from workloads.data.private.class_names import find_similar_names, means_unlabelled, normalize_name
from workloads.data.private.content import scan_folder
from workloads.data.private.listing import Listing
from workloads.data.private.manifest import Entry
from workloads.data.private.split_names import TRAIN, is_container, match_splits
from workloads.data.private.walk import UNLABELLED_MARK
from workloads.readers.file_names import may_be_data

_MAX_NAME_BYTES: Final = 255


@dataclass(slots=True)
class ClassFolders:
    """The classes of a folder of private data.

    Attributes:
        parent: the folder that has a folder for each class, such as `DATA` or `DATA/train`.
        below: the path from there to a class's files, such as `train` in `CLASS/train/FILE`.
        folders: the folder for the training examples of each class, also of empty classes.
        sizes: the number of examples of each class.
        listing: the files when the folder was read.
    """

    parent: Path
    below: str
    folders: dict[str, Path]
    sizes: Counter[str]
    listing: Listing

    def find_folder(self, name: str) -> Path:
        """The folder for training examples of a class. It may not exist yet.

        Raises:
            ConfigError: if no folder can have this name, or it would not be read as a class.
        """
        if name in self.folders:
            return self.folders[name]
        is_plain = is_class_name(name) and name == name.strip() and not set(name) & set("/\\")
        if not is_plain or not may_be_data(name) or len(name.encode()) > _MAX_NAME_BYTES:
            raise ConfigError(
                f"{name[:100]!r} cannot be the name of a class: use up to 100 characters without / and \\, no dot at "
                "the start, and not the name of a system file"
            )
        if self.is_no_class(name) or (self.parent / name / UNLABELLED_MARK).exists():
            raise ConfigError(f"{name!r} is reserved for unlabelled frames: choose another name")
        return self.parent / name / self.below

    def is_no_class(self, name: str) -> bool:
        """Whether the files in a folder of this name would be read as unlabelled."""
        return means_unlabelled(name) and not self.listing.options.keep_unlabelled

    def find_top_folder(self, name: str) -> Path:
        """The folder with the class's name: that of `find_folder`, or one above it."""
        return _cut_below_class(self.find_folder(name), name)


def find_class_path(entry: Entry) -> Path:
    """The start of an example's path, up to the folder of its class."""
    return _cut_below_class(Path(entry.path.removesuffix(entry.name)), entry.label)


def _cut_below_class(folder: Path, label: str) -> Path:
    return next(path for path in (folder, *folder.parents) if normalize_name(path.name) == label)


def check_new_class(name: str, known: Collection[str]) -> None:
    """Check the name of a class that a person has typed.

    Raises:
        ConfigError: if it is a known class in another spelling, or would change how the folders are read.
    """
    if similar := next((group for group in find_similar_names([*known, name]) if name in group), None):
        other = next(one for one in similar if one != name)
        raise ConfigError(f"there is already a class {other!r}: use it, or a name that differs more than {name!r}")
    if is_container(name) or match_splits([name]):
        raise ConfigError(f"a folder named {name!r} is read as a part of the data set: choose another name")


def find_class_folders(folder: Path) -> ClassFolders:
    """Read the layout of a folder. An empty one gets `CLASS/FILE`.

    Raises:
        ConfigError: if the layout is ambiguous, or the classes come from a table.
        OSError: if the folder cannot be read.
    """
    _, listing = scan_folder(folder)
    entries = [entry for entry in listing.entries.values() if entry.label]
    if listing.frames:
        raise ConfigError(f"the examples in {folder} are folders of frames: use a folder with videos or images instead")
    if listing.tables and any(f"/{entry.label}/" not in normalize_name(f"/{entry.path}") for entry in entries):
        raise ConfigError(f"the labels in {folder} come from {listing.tables[0]}: use a folder for each class instead")
    places = {e.label: Path(e.path.removesuffix(e.name)).parts for e in entries if e.split in ("", TRAIN)}
    found = ClassFolders(
        folder.joinpath(*listing.splits[:1]), "", {}, Counter(entry.label for entry in entries), listing
    )
    for label, parts in places.items():
        depth = max(number for number, part in enumerate(parts) if normalize_name(part) == label)
        found.parent, found.below = folder.joinpath(*parts[:depth]), "/".join(parts[depth + 1 :])
        found.folders[label] = folder.joinpath(*parts)
    if found.parent.is_dir():
        for path in found.parent.iterdir():
            is_left_out = f"{path.relative_to(folder)}/" in listing.left_out or found.is_no_class(path.name)
            if path.is_dir() and may_be_data(path.name) and not is_left_out:
                found.folders.setdefault(normalize_name(path.name), path / found.below)
    return found
