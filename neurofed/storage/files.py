"""Writes files atomically: they are complete or do not exist."""

from __future__ import annotations

import contextlib
import errno
import filecmp
import os
import re
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path

from neurofed.errors import StorageError
from neurofed.transport.buffers import Buffer

_TEMPORARY_NAME = re.compile(r"\..+\.[a-z0-9_]{8}")
"""Name of a file that `write_atomically` has not completed."""
_REMEDIES = {
    **dict.fromkeys((errno.EACCES, errno.EPERM, errno.EROFS), "give this user write access"),
    **dict.fromkeys((errno.EEXIST, errno.ENOTDIR, errno.EISDIR), "another file has this name, so choose another name"),
}


def write_atomically(path: Path, data: bytes | Iterable[Buffer], mode: int = 0o644) -> None:
    """Write `data` to a temporary file, sync it, rename it to `path`, and sync the folder.

    A crash leaves the old or the new file. The file never has more access rights than `mode`. A symbolic link is kept,
    and its target is replaced. Data for a device, such as `/dev/stdout`, is written directly.

    Raises:
        StorageError: if the file cannot be written; the old file is kept.
    """
    parts = [data] if isinstance(data, bytes) else data
    with convert_write_errors(path):
        if path.exists() and not path.is_file():
            with path.open("wb") as file:
                file.writelines(parts)
            return
        path = path.resolve()
        path.parent.mkdir(parents=True, exist_ok=True)
        handle, name = tempfile.mkstemp(prefix=f".{path.name}.", dir=path.parent)
        temporary = Path(name)
        try:
            with os.fdopen(handle, "wb") as file:
                file.writelines(parts)
                file.flush()
                os.fchmod(file.fileno(), mode)
                os.fsync(file.fileno())
            temporary.replace(path)
        except BaseException:
            temporary.unlink(missing_ok=True)
            raise
        sync_folder(path.parent)


def make_folder(folder: Path) -> None:
    """Make a folder, and sync it to the disk.

    Raises:
        StorageError: if the folder cannot be created.
    """
    if not folder.is_dir():
        with convert_write_errors(folder):
            folder.mkdir(parents=True, exist_ok=True)
            sync_folder(folder.parent)


def move_file(source: Path, target: Path) -> None:
    """Move a small file into a folder that exists. After a crash, it is whole in at least one of the two places.

    Raises:
        StorageError: if it cannot be moved, or another file is at `target`.
    """
    with convert_write_errors(target):
        if os.path.lexists(target) and not filecmp.cmp(source, target, shallow=False):
            raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST))
        try:
            source.rename(target)
            sync_folder(target.parent)
        except OSError as error:
            if error.errno != errno.EXDEV:
                raise
            write_atomically(target, source.read_bytes())
            source.unlink()
        sync_folder(source.parent)


def remove_temporaries(folder: Path) -> None:
    """Remove temporary files that are left from crashes. No other process may write to the folder."""
    if folder.is_dir():
        for path in folder.iterdir():
            if _TEMPORARY_NAME.fullmatch(path.name):
                path.unlink(missing_ok=True)


def sync_folder(folder: Path) -> None:
    """Make a rename in `folder` durable."""
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


@contextlib.contextmanager
def convert_write_errors(path: Path) -> Iterator[None]:
    """Turn an `OSError` while writing to `path` into a `StorageError`.

    Raises:
        StorageError: for any `OSError` in this context.
    """
    try:
        yield
    except OSError as error:
        remedy = _REMEDIES.get(error.errno or 0, "free space, then resume")
        raise StorageError(f"cannot write to {path}: {error.strerror or error}: {remedy}") from error
