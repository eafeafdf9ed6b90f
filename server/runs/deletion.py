"""Deletes the folder of a run, so that a crash leaves either all of it or nothing under its name.

The folder is first renamed within the folder of runs. That needs no new inode, so it works on a full disk.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import secrets
import shutil
from pathlib import Path
from typing import Final

from neurofed.errors import RunStateError
from neurofed.storage.files import convert_write_errors, sync_folder
from neurofed.storage.run_folder import EVENTS_FILE, REPORT_PAGE

_TRASH_PREFIX: Final = ".deleted-"
_EARLIER_TRASH: Final = ".deleted/tmp*"
"""Where version 0.9 has left the files of an interrupted deletion."""


def move_to_trash(folder: Path) -> None:
    """Take a run's folder away in one step. A new run of its name would else find the remaining checkpoints.

    Raises:
        RunStateError: if another process is writing to the run.
        StorageError: if the folder cannot be moved.
    """
    if not (folder / EVENTS_FILE).exists():
        return
    trash = folder.with_name(f"{_TRASH_PREFIX}{secrets.token_hex(4)}-{folder.name}")
    with convert_write_errors(folder), (folder / EVENTS_FILE).open("rb") as log:
        try:
            fcntl.flock(log, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise RunStateError(f"another process is writing to run {folder.name!r}: stop it first") from None
        try:
            folder.rename(trash)
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise
            (folder / REPORT_PAGE).unlink(missing_ok=True)  # the new name needs a block, and the log has the same data
            folder.rename(trash)
        sync_folder(folder.parent)
    with contextlib.suppress(OSError):
        (trash / EVENTS_FILE).unlink()  # first, so that nobody takes the rest for a run


def list_trash(runs: Path) -> list[str]:
    """The names of the runs whose deletion is not complete."""
    return [path.name.removeprefix(_TRASH_PREFIX).partition("-")[2] for path in runs.glob(f"{_TRASH_PREFIX}*")]


def empty_trash(runs: Path) -> None:
    """Remove the files of deleted runs. What cannot be removed now goes at the next start."""
    for folder in (*runs.glob(f"{_TRASH_PREFIX}*"), *runs.glob(_EARLIER_TRASH)):
        shutil.rmtree(folder, ignore_errors=True)
