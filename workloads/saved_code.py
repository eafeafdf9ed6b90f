"""Keeps a private copy of each version of a workload's source that this user has imported.

FOLDER/WORKLOAD/DIGEST.zip has the Python files. Its comment is the value of the entry point, such as `pumps:WORKLOAD`.
Only `save_source` writes there. So a digest from a model file or the network can select no code but this machine's own.
"""

from __future__ import annotations

import functools
import io
import logging
import os
import zipfile
from importlib.metadata import EntryPoint
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import quote

from neurofed.errors import ConfigError, StorageError
from neurofed.plugin_source import Source
from neurofed.storage.files import write_atomically
from neurofed.storage.folders import state_home

FOLDER_VARIABLE: Final = "NEUROFED_CODE_DIR"
_LOG = logging.getLogger(__name__)


class SavedCode(NamedTuple):
    """One version of a workload's package.

    Attributes:
        path: the copy.
        source: its files.
        target: what the entry point named in this version.
    """

    path: Path
    source: Source
    target: str


@functools.lru_cache(maxsize=32)  # once for each import
def save_source(point: EntryPoint, source: Source) -> None:
    """Copy the source of a workload, unless there is a whole copy. A failure is only logged."""
    try:
        path = _get_folder(point) / f"{source.digest}.zip"
        if not _read_copy(path):
            write_atomically(path, _pack(point, source))
    except (ConfigError, StorageError) as error:
        _LOG.warning(
            "cannot keep a copy of the code of %s, which its models need after an edit: set %s to a folder for it (%s)",
            *(point.name, FOLDER_VARIABLE, error),
        )


def find_saved_code(point: EntryPoint, digest: str) -> SavedCode | None:
    """The copy of a workload whose files have a digest. That of a run of version 0.9 is in the name of no copy."""
    try:
        paths = list(_get_folder(point).glob("*.zip"))
    except (ConfigError, OSError):
        return None
    copies = filter(None, map(_read_copy, [path for path in paths if path.stem == digest] or paths))
    return next((copy for copy in copies if digest in (copy.source.digest, copy.source.text_digest)), None)


def _get_folder(point: EntryPoint) -> Path:
    """Raises `ConfigError` if the user has no home folder."""
    return Path(os.environ.get(FOLDER_VARIABLE) or state_home() / "neurofed" / ".code") / quote(point.name, safe="")


def _pack(point: EntryPoint, source: Source) -> bytes:
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w") as archive:
        archive.comment = point.value.encode()
        for name, content in source.files.items():
            archive.writestr(zipfile.ZipInfo(name), content)  # without a date: a board's clock may be before 1980
    return packed.getvalue()


def _read_copy(path: Path) -> SavedCode | None:
    """None if the copy is missing or damaged."""
    try:
        with zipfile.ZipFile(path) as archive:
            source = Source({name: archive.read(name) for name in archive.namelist()})
            target = archive.comment.decode()
    except (OSError, EOFError, ValueError, RuntimeError, zipfile.BadZipFile):
        return None
    return SavedCode(path, source, target) if source.digest == path.stem and target else None
