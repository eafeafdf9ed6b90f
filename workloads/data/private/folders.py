"""Lists the images, clips or recordings in a folder, without the other files that operating systems leave there."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from pathlib import Path

from neurofed.errors import ConfigError
from workloads.data.private.walk import FolderTree, Reason, walk_folder
from workloads.notices import warn_once
from workloads.readers.file_names import may_be_data

_MAX_NAMES_IN_LOG = 5
"""Number of unused files that the log names. It counts all of them."""


def list_files(folder: Path, endings: Collection[str], *, empty: bool = False) -> list[Path]:
    """List the files of a folder that can contain an example, sorted by name.

    All other files are left out, and the log counts and names them once: hidden files (`._NAME` and `.DS_Store` of a
    Mac), files with other endings, empty files and broken links. Folders are ignored.

    Args:
        folder: an existing folder.
        endings: endings of the file names, in lower case. Files may also have them in capitals.
        empty: True to list empty files and broken links as well.
    """
    files: list[Path] = []
    ignored: list[Path] = []
    for path in sorted(folder.iterdir()):
        if path.is_dir():
            continue
        has_data_name = path.suffix.lower() in endings and may_be_data(path.name)
        (files if has_data_name and (empty or _has_content(path)) else ignored).append(path)
    if ignored:
        warn_once(
            f"{folder}: left out {len(ignored)} of {len(files) + len(ignored)} files: {format_file_names(ignored)}"
        )
    return files


def list_files_recursively(folder: Path, endings: Collection[str]) -> list[Path]:
    """As `list_files`, for a folder and all folders in it that are not hidden.

    Raises:
        ConfigError: if the folder does not exist or has no such files.
    """
    tree = walk_folder(folder) if folder.is_dir() else FolderTree()
    _warn_of_folders(folder, tree)
    places = sorted(Path(parent, name) for parent, names in tree.subfolders.items() for name in names)
    places = [place for place in places if f"{place}/" not in tree.left_out]
    files = [file for place in (Path(), *places) if folder.is_dir() for file in list_files(folder / place, endings)]
    if not files:
        raise ConfigError(f"{folder} is not a folder with files that end in {', '.join(endings)}")
    return files


def list_all_files(folder: Path) -> list[Path]:
    """The files of a folder and all folders in it, sorted, without hidden ones. The log names unused folders.

    A folder that cannot be opened has no files.
    """
    try:
        tree = walk_folder(folder)
    except OSError as error:
        warn_once(f"{folder} cannot be opened: {error.strerror}")
        return []
    _warn_of_folders(folder, tree)
    return [folder / path for path in sorted(tree.files, key=lambda path: path.split("/"))]


def _warn_of_folders(folder: Path, tree: FolderTree) -> None:
    for path, (reason, detail) in tree.left_out.items():
        if reason != Reason.SYSTEM:
            warn_once(f"{folder / path} is left out: {detail}")


def format_file_names(files: Sequence[Path]) -> str:
    """The names of the first few files."""
    names = ", ".join(path.name for path in files[:_MAX_NAMES_IN_LOG])
    return f"{names} and others" if len(files) > _MAX_NAMES_IN_LOG else names


def _has_content(path: Path) -> bool:
    return path.is_file() and path.stat().st_size > 0
