"""Walks through a folder, and keeps the reason for everything that it leaves out."""

from __future__ import annotations

import heapq
import operator
import os
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path
from typing import Final, NamedTuple, TypeAlias

from neurofed.storage.run_folder import CHECKPOINTS_FOLDER, EVENTS_FILE
from workloads.data.private.split_names import parse_split
from workloads.readers.file_names import may_be_data

_RUN_MARKS: Final = frozenset({EVENTS_FILE, CHECKPOINTS_FOLDER})
"""Together they mark the folder of a run, whose images are not examples."""
UNLABELLED_MARK: Final = ".neurofed-unlabelled"
"""It marks a folder in which a camera keeps frames. Inside the data, such a folder is not a class."""
_UNLABELLED: Final = f"it has a camera's unlabelled frames (marked by the file {UNLABELLED_MARK})"
BROKEN_LINK: Final = "its target cannot be opened"


class Reason(StrEnum):
    """Why a file or folder is not used. The values are keys of `neurofed data check --json`."""

    UNREADABLE = "unreadable"
    CLOSED = "closed folders"
    LINK = "unused links"
    COPY = "copies of training examples"
    NO_CAPTION = "without a caption"
    NO_PARTNER = "without a partner"
    PAIR_SIZE = "pairs of the wrong size"
    NO_LABEL = "without a label"
    UNLABELLED = "marked as unlabelled"
    NOT_LISTED = "not in the lists"
    BESIDE_CLASSES = "beside the classes"
    UNUSED_FOLDER = "unused folders"
    UNUSED_TABLE = "unused tables"
    UNUSABLE_NAME = "unusable names"
    OTHER_CLASS = "other classes"
    ARCHIVE = "archives"
    OTHER_FILE = "other files"
    SYSTEM = "hidden and system files"


class LeftOut(NamedTuple):
    """Why something is not used. The meaning of `detail` depends on the reason: an error, a folder or an ending."""

    reason: Reason
    detail: str = ""

    @property
    def is_broken_link(self) -> bool:
        """Whether it is a link whose target cannot be opened."""
        return self.reason == Reason.LINK and self.detail.startswith(BROKEN_LINK)


FileVersion: TypeAlias = tuple[int, int, int]
"""What changes with the content of a file: its size in bytes, its inode, and the time of its last change.

Each file has one. A named tuple would take longer to make, and the garbage collector would keep visiting it.
"""
get_version: Final[Callable[[os.stat_result], FileVersion]] = operator.attrgetter("st_size", "st_ino", "st_ctime_ns")


@dataclass(slots=True)
class FolderTree:
    """What a folder contains. Paths are relative to it, and those of folders end with a slash.

    Attributes:
        files: paths of everything that is not a folder, sorted. Empty files and broken links are among them.
        subfolders: names of the folders in each folder.
        left_out: files and whole folders that are not in `files`.
        versions: those of the files that may be examples, once these have been looked at.
    """

    files: list[str] = field(default_factory=list)
    subfolders: dict[str, list[str]] = field(default_factory=dict)
    left_out: dict[str, LeftOut] = field(default_factory=dict)
    versions: dict[str, FileVersion] = field(default_factory=dict)


def walk_folder(folder: Path) -> FolderTree:
    """List a folder and all folders in it. Links are followed, unless they lead back or to a folder that is listed.

    Raises:
        OSError: if the folder itself cannot be opened.
    """
    tree = FolderTree()
    listed: dict[str, str] = {}
    # Real folders come first, so that it is the link that is left out, and not its target.
    waiting = [(0, "", os.path.realpath(folder))]
    while waiting:
        links, path, real = heapq.heappop(waiting)
        if links and real in listed:
            tree.left_out[path] = LeftOut(Reason.LINK, f"it is the same folder as {listed[real]}")
            continue
        try:
            with os.scandir(real) as scan:
                entries = list(scan)
        except OSError as error:
            if not path:
                raise
            if not isinstance(error, FileNotFoundError):  # else it was deleted in the meantime
                tree.left_out[path] = LeftOut(Reason.CLOSED, error.strerror or str(error))
            continue
        if path and _RUN_MARKS.issubset(entry.name for entry in entries):
            tree.left_out[path] = LeftOut(Reason.UNUSED_FOLDER, "it is the folder of a run")
            continue
        listed.setdefault(real, path[:-1])
        for entry in entries:
            is_folder, inner = _is_folder(entry), path + entry.name
            if not may_be_data(entry.name):
                tree.left_out[f"{inner}/" if is_folder else inner] = LeftOut(Reason.SYSTEM)
            elif not is_folder:
                tree.files.append(inner)
            elif os.path.lexists(f"{entry.path}/{UNLABELLED_MARK}"):
                tree.left_out[f"{inner}/"] = LeftOut(Reason.UNUSED_FOLDER, _UNLABELLED)
            elif entry.is_symlink() and _leads_back(entry.path, real, folder):
                tree.left_out[f"{inner}/"] = LeftOut(Reason.LINK, "it leads to a folder that contains it")
            else:
                tree.subfolders.setdefault(path, []).append(entry.name)
                target = os.path.realpath(entry.path) if entry.is_symlink() else entry.path
                heapq.heappush(waiting, (links + (entry.is_symlink() and not _may_repeat(path)), f"{inner}/", target))
    tree.files.sort()
    return tree


def _may_repeat(parent: str) -> bool:
    """Whether links in a folder are splits or classes, as `train/cat` is. They are read even if their target is."""
    return not parent or (parent.count("/") == 1 and bool(parse_split(parent)[0]))


def _leads_back(link: str, parent: str, root: Path) -> bool:
    target = os.path.realpath(link)
    return Path(parent).is_relative_to(target) or root.resolve().is_relative_to(target)


def _is_folder(entry: os.DirEntry[str]) -> bool:
    try:
        return entry.is_dir()
    except OSError:  # a link to itself
        return False


def get_ending(path: str) -> str:
    """The ending in lower case. It is computed without `Path`, because a folder may have very many files."""
    _, dot, ending = path.rpartition(".")
    return "" if not dot or "/" in ending else dot + ending.lower()


def get_name(path: str) -> str:
    """The last part of a path."""
    return path.rpartition("/")[2]


def get_parent(path: str) -> str:
    """A path without its last part; empty if it has only one."""
    return path.rpartition("/")[0]


def remove_ending(path: str) -> str:
    """A path without its ending."""
    start, dot, ending = path.rpartition(".")
    return path if not dot or "/" in ending else start
