"""Finds the files of a folder that can be read, and sorts them into examples, tables and others by their names."""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from neurofed.errors import ConfigError
from neurofed.storage.whole_folders import UNFINISHED
from workloads.data.private.labels.table_names import CSV_ENDINGS, is_table, promises_labels
from workloads.data.private.reading_options import (
    OPTIONS_FILE,
    RECORD_FILE,
    ReadingOptions,
)
from workloads.data.private.walk import (
    BROKEN_LINK,
    FileVersion,
    FolderTree,
    LeftOut,
    Reason,
    get_ending,
    get_version,
    walk_folder,
)
from workloads.readers import events, images, videos

KINDS: Final[Mapping[str, frozenset[str]]] = {
    "images": frozenset(images.ENDINGS),
    "clips": frozenset(videos.ENDINGS),
    "recordings": frozenset(events.ENDINGS),
}
"""Endings of the files in a folder, by kind of data."""
_ARCHIVE_ENDINGS: Final = frozenset({".zip", ".tar", ".gz", ".tgz", ".bz2", ".xz", ".zst", ".7z", ".rar"})


def is_archive(path: str) -> bool:
    """Whether a file's name is that of an archive."""
    return get_ending(path) in _ARCHIVE_ENDINGS


def find_files(folder: Path) -> FolderTree:
    """As `walk_folder`, but empty files and broken links are left out if they have the ending of an example."""
    if is_archive(folder.name) and folder.is_file():
        raise NotADirectoryError(0, "it is an archive: unpack it, and use the new folder", str(folder))
    for place in (folder, folder.absolute().parent):
        if os.path.lexists(place / UNFINISHED):
            raise ConfigError(f"`neurofed data split` has not finished {place}: delete that folder, and split again")
    tree = walk_folder(folder)
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        _inspect_files(descriptor, tree)
    finally:
        os.close(descriptor)
    if tree.left_out:
        tree.files = [path for path in tree.files if path not in tree.left_out]
    return tree


def _inspect_files(folder_descriptor: int, tree: FolderTree) -> None:
    """Note the version of each file that may be read, or why it is left out.

    This takes most of a reading's time. With the descriptor, the system does not resolve the folder for each file.
    """
    endings = frozenset().union(*KINDS.values())
    for path in tree.files:
        ending = get_ending(path)
        if ending and ending not in endings and not is_table(path):
            continue
        found = _inspect_file(folder_descriptor, path)
        if isinstance(found, LeftOut):
            is_other = ending not in endings and ending not in CSV_ENDINGS and found.reason != Reason.LINK
            tree.left_out[path] = LeftOut(Reason.OTHER_FILE) if is_other else found
        else:
            tree.versions[path] = found


def _inspect_file(folder_descriptor: int, path: str) -> FileVersion | LeftOut:
    try:
        status = os.stat(path, dir_fd=folder_descriptor)
    except OSError as error:
        with contextlib.suppress(OSError):
            if stat.S_ISLNK(os.lstat(path, dir_fd=folder_descriptor).st_mode):
                return LeftOut(Reason.LINK, f"{BROKEN_LINK}: {error.strerror}")
        return LeftOut(Reason.UNREADABLE, error.strerror or str(error))
    if not stat.S_ISREG(status.st_mode):
        return LeftOut(Reason.UNREADABLE, "it is not a regular file")
    if status.st_size or promises_labels(path):  # an empty table of labels is refused later
        return get_version(status)
    return LeftOut(Reason.UNREADABLE, "it is empty")


def sort_files(
    tree: FolderTree, kinds: Sequence[str], options: ReadingOptions, *, by_class: bool
) -> tuple[list[str], list[str], dict[str, LeftOut]]:
    """The files that may be examples, those that may have labels, and the reason for all others."""
    endings = frozenset().union(*(KINDS[kind] for kind in kinds))
    files, tables = [], []
    left_out = {path: why for path, why in tree.left_out.items() if path != RECORD_FILE}
    for path in tree.files:
        if (ending := get_ending(path)) in endings:
            files.append(path)
        elif by_class and (is_table(path) if options.tables is None else path in options.tables):
            tables.append(path)
        elif path != OPTIONS_FILE:
            left_out[path] = LeftOut(Reason.ARCHIVE) if is_archive(path) else LeftOut(Reason.OTHER_FILE, ending)
    return files, tables, left_out
