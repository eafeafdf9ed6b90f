"""Writes a folder atomically: it is built under a hidden name, and takes its place when it is complete.

`data split`, `init`, `provision`, `profile`, `sweep` and the export to ONNX use it. A folder that already exists and
collects results, such as that of `predict -o`, may be any folder of the user. There, only each file is atomic.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import fcntl
import os
import secrets
import shutil
import stat
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from neurofed.errors import ConfigError, StorageError
from neurofed.storage.files import convert_write_errors, make_folder, sync_folder
from neurofed.storage.modes import get_private_mode, to_folder_mode

UNFINISHED: Final = ".neurofed-unfinished"
"""The start of a draft's name. A folder that contains exactly this name is not complete."""
_LOCK_FILE: Final = "lock"
_AT_FDCWD, _RENAME_EXCHANGE = -100, 2


@contextlib.contextmanager
def build_folder(target: Path, mode: int | None = None, *, replaces: bool = False) -> Iterator[Path]:
    """Context manager: an empty folder beside `target`, which is renamed to `target` if the context ends without error.

    After an error or a crash, `target` is as before or complete. The next call deletes a draft that a crash has left.
    A symbolic link is kept, and so are the group and the mode of an existing folder.

    Some empty folders cannot be replaced, such as the working folder or a mount point. The draft is then inside, and
    its entries are moved up at the end. Until the last has moved, the folder contains `UNFINISHED`.

    Args:
        target: a new or an empty folder.
        mode: that of its files, as in `make_folder`.
        replaces: whether `target` may have files. All of them are deleted.

    Raises:
        ConfigError: if `target` is not such a folder, or another command has written it in the meantime.
        StorageError: for any `OSError` outside the context.
    """
    place = target.resolve()
    with convert_write_errors(target):
        is_empty = place.is_dir() and not any(place.iterdir())
        if place.exists() and not is_empty and not replaces:
            raise _create_taken_error(target)
    if is_empty and not _can_be_replaced(place):
        build = _build_inside(target)
    else:
        build = _build_beside(target, mode, replaces=replaces)
    with build as draft:
        try:
            yield draft
        except StorageError as error:
            raise StorageError(str(error).replace(str(draft), str(target))) from error
        with convert_write_errors(target):
            _sync_tree(draft)


def build_or_add_to_folder(target: Path, mode: int | None = None) -> contextlib.AbstractContextManager[Path]:
    """As `build_folder` if `target` is new. Else it is `target` itself, which may have any files of the user."""
    return contextlib.nullcontext(target) if os.path.lexists(target) else build_folder(target, mode)


def _create_taken_error(target: Path) -> ConfigError:
    if os.path.lexists(target / UNFINISHED):
        return ConfigError(f"another command has not finished {target}: empty that folder, or choose a new one")
    return ConfigError(f"{target} exists and is not an empty folder: choose a new one")


def _can_be_replaced(folder: Path) -> bool:
    """Whether this user can put an equal folder in its place, without leaving the shell in a deleted one."""
    status = folder.stat()
    is_own = status.st_uid == os.geteuid() and status.st_gid in (os.getegid(), *os.getgroups())
    return is_own and os.access(folder.parent, os.W_OK) and not os.path.ismount(folder) and not folder.samefile(".")


@contextlib.contextmanager
def _build_beside(target: Path, mode: int | None, *, replaces: bool) -> Iterator[Path]:
    place = target.resolve()
    make_folder(place.parent, mode)
    with contextlib.ExitStack() as stack:
        with convert_write_errors(target):
            _remove_abandoned_drafts(place.parent)
            hidden = Path(tempfile.mkdtemp(prefix=f"{UNFINISHED}-", dir=place.parent))
            stack.callback(shutil.rmtree, hidden, ignore_errors=True)
            fcntl.flock(stack.enter_context((hidden / _LOCK_FILE).open("ab")), fcntl.LOCK_EX)
            draft = hidden / "draft"
            draft.mkdir(to_folder_mode(mode or get_private_mode()))
            if place.is_dir():
                with contextlib.suppress(PermissionError):
                    os.chown(draft, -1, place.stat().st_gid)
                shutil.copystat(place, draft)
        yield draft
        with convert_write_errors(target):
            try:
                draft.rename(place)
            except OSError as error:
                if error.errno not in (errno.ENOTEMPTY, errno.EEXIST):
                    raise
                if not replaces:
                    raise _create_taken_error(target) from None
                _replace_folder(draft, place)
            sync_folder(place.parent)


@contextlib.contextmanager
def _build_inside(target: Path) -> Iterator[Path]:
    draft = target / UNFINISHED
    with convert_write_errors(target):
        try:
            draft.mkdir(0o700)  # of two commands, only one gets past this
        except FileExistsError:
            raise _create_taken_error(target) from None
    moved = []
    try:
        if len(list(target.iterdir())) > 1:
            raise ConfigError(f"another command has written {target}: choose a new folder")
        yield draft
        with convert_write_errors(target):
            for entry in sorted(draft.iterdir()):
                moved.append(entry.rename(target / entry.name))
            draft.rmdir()
    except BaseException:
        with contextlib.suppress(OSError):  # else the draft stays, and marks the folder
            for entry in moved:
                entry.rename(draft / entry.name)
            shutil.rmtree(draft)
        raise
    with convert_write_errors(target):
        sync_folder(target)


def _remove_abandoned_drafts(parent: Path) -> None:
    """A draft's lock ends with its process."""
    for hidden in parent.glob(f"{UNFINISHED}-*"):
        with contextlib.suppress(OSError):
            status = hidden.lstat()
            if stat.S_ISDIR(status.st_mode) and status.st_uid == os.geteuid():
                with (hidden / _LOCK_FILE).open("ab") as lock:
                    fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    shutil.rmtree(hidden)


def _sync_tree(folder: Path) -> None:
    """A file with several names is a link to one that is already on the disk."""
    for parent, _, names in os.walk(folder):
        for path in (Path(parent, name) for name in names):
            status = path.lstat()
            if stat.S_ISREG(status.st_mode) and status.st_nlink == 1:
                with path.open("rb") as file:
                    os.fsync(file.fileno())
        sync_folder(Path(parent))


def _replace_folder(draft: Path, place: Path) -> None:
    """Give the two folders each other's names."""
    if _exchange_in_one_step(draft, place):
        return
    earlier = place.rename(place.with_name(f"{place.name}-earlier-{secrets.token_hex(4)}"))  # a crash leaves it here
    try:
        draft.rename(place)
    except BaseException:
        earlier.rename(place)
        raise
    with contextlib.suppress(OSError):
        earlier.rename(draft)


def _exchange_in_one_step(first: Path, second: Path) -> bool:
    """Python has no call for it. False if the system or the disk cannot do it, such as NFS."""
    rename = getattr(ctypes.CDLL(None), "renameat2", None)
    return rename is not None and not rename(_AT_FDCWD, bytes(first), _AT_FDCWD, bytes(second), _RENAME_EXCHANGE)
