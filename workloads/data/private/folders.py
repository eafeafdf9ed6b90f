"""Lists the pictures, clips or recordings in a folder, without the other files that operating systems leave there."""

from __future__ import annotations

import os
from collections.abc import Collection, Sequence
from pathlib import Path

from neurofed.errors import ConfigError
from workloads.data.private.listing import may_be_data
from workloads.notices import warn_once

_NAMED = 5
"""Number of unused files that the log names. It counts all of them."""


def files_in(folder: Path, endings: Collection[str], *, empty: bool = False) -> list[Path]:
    """List the files of a folder that can contain an example, sorted by name.

    All other files are left out, and the log counts and names them once: hidden files (`._NAME` and `.DS_Store` of a
    Mac), files with other endings, empty files and broken links. Folders are ignored.

    Args:
        folder: an existing folder.
        endings: endings of the file names, in lower case. Files may also have them in capitals.
        empty: True to list empty files and broken links as well.
    """
    found: list[Path] = []
    strays: list[Path] = []
    for path in sorted(folder.iterdir()):
        if path.is_dir():
            continue
        named = path.suffix.lower() in endings and may_be_data(path.name)
        (found if named and (empty or _has_content(path)) else strays).append(path)
    if strays:
        warn_once(f"{folder}: left out {len(strays)} of {len(found) + len(strays)} files: {some_of(strays)}")
    return found


def files_below(folder: Path, endings: Collection[str]) -> list[Path]:
    """As `files_in`, for a folder and all folders in it that are not hidden.

    Raises:
        ConfigError: if the folder does not exist or has no such files.
    """
    found: list[Path] = []
    for parent, inner, _ in os.walk(folder):
        inner[:] = sorted(filter(may_be_data, inner))
        found += files_in(Path(parent), endings)
    if not found:
        raise ConfigError(f"expected a folder with files that end in {', '.join(endings)}, got {folder}")
    return found


def some_of(files: Sequence[Path]) -> str:
    """The names of the first few files."""
    names = ", ".join(path.name for path in files[:_NAMED])
    return f"{names} and others" if len(files) > _NAMED else names


def _has_content(path: Path) -> bool:
    return path.is_file() and path.stat().st_size > 0
