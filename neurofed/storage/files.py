"""Writes files atomically: they are complete or do not exist."""

from __future__ import annotations

import contextlib
import errno
import filecmp
import itertools
import os
import re
import secrets
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import BinaryIO

from neurofed.errors import StorageError
from neurofed.storage.modes import SECRET, get_private_mode, make_private, to_folder_mode
from neurofed.transport.buffers import Buffer

_TEMPORARY_NAME = re.compile(r"\..+\.[a-z0-9_]{8}")
"""Name of a file that `write_atomically` has not completed."""
_REMEDIES = {
    **dict.fromkeys((errno.EACCES, errno.EPERM, errno.EROFS), "give this user write access"),
    **dict.fromkeys((errno.EEXIST, errno.ENOTDIR, errno.EISDIR), "another file has this name, so choose another name"),
}


def write_atomically(path: Path, data: bytes | Iterable[Buffer], mode: int | None = None) -> None:
    """Write `data` to a temporary file, sync it, rename it to `path`, and sync the folder.

    A crash leaves the old or the new file. A symbolic link is kept, and its target is replaced. Data for a device,
    such as `/dev/stdout`, is written directly.

    The file is private, unless `mode` is another one of `neurofed.storage.modes`. It gives other users no more rights
    than the umask, or than the file that it replaces. Missing folders get the same rights.

    Raises:
        StorageError: if the file cannot be written; the old file is kept.
    """
    parts = [data] if isinstance(data, bytes) else data
    with _open_draft(path, mode) as (_, file):
        file.writelines(parts)


@contextlib.contextmanager
def replace_atomically(path: Path, mode: int | None = None) -> Iterator[Path]:
    """Context manager: as `write_atomically`, for a library that writes to the temporary file by its name."""
    with _open_draft(path, mode) as (temporary, _):
        yield temporary


@contextlib.contextmanager
def _open_draft(path: Path, mode: int | None) -> Iterator[tuple[Path, BinaryIO]]:
    with convert_write_errors(path):
        if path.exists() and not path.is_file():
            with path.open("wb") as file:
                yield path, file
            return
        path = path.resolve()
        mode = mode or get_private_mode()
        _make_folders(path.parent, mode)
        with contextlib.suppress(FileNotFoundError):
            mode &= path.stat().st_mode | SECRET
        temporary = path.with_name(f".{path.name}.{secrets.token_hex(4)}")
        handle = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)  # `mkstemp` would ignore the umask
        try:
            with os.fdopen(handle, "wb") as file:
                yield temporary, file
                file.flush()
                os.fsync(file.fileno())
            temporary.replace(path)
        except BaseException:
            temporary.unlink(missing_ok=True)
            raise
        sync_folder(path.parent)


def make_folder(folder: Path, mode: int | None = None) -> None:
    """Make a folder and its parents, and sync them to the disk. An existing folder does not change.

    Args:
        folder: the folder.
        mode: that of its files, from `neurofed.storage.modes`; None makes a private folder.

    Raises:
        StorageError: if the folder cannot be created.
    """
    with convert_write_errors(folder):
        _make_folders(folder, mode or get_private_mode())


def make_private_folder(folder: Path) -> None:
    """Make a folder that holds only NeuroFed's files. If it exists with a wider mode, it becomes private.

    Raises:
        StorageError: if the folder cannot be created.
    """
    make_folder(folder)
    make_private(folder)


def _make_folders(folder: Path, mode: int) -> None:
    missing = itertools.takewhile(lambda path: not path.is_dir(), (folder, *folder.parents))
    for path in reversed(list(missing)):
        path.mkdir(to_folder_mode(mode), exist_ok=True)
        sync_folder(path.parent)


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
            write_atomically(target, source.read_bytes(), source.stat().st_mode & 0o666)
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
