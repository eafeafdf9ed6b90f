"""Default names of runs: date and time."""

from __future__ import annotations

import time
from pathlib import Path

from neurofed.storage.files import convert_write_errors, make_folder, sync_folder


def reserve_run_id(out: Path) -> str:
    """Make the folder of a new run, and return its name.

    The new folder reserves the name, so that processes that start in the same second get different names.

    Args:
        out: folder of the runs.

    Raises:
        StorageError: if the folder cannot be created.
    """
    make_folder(out)
    stamp = time.strftime("%Y%m%d-%H%M%S")
    name, number = stamp, 1
    while not _try_make_folder(out / name):
        number += 1
        name = f"{stamp}-{number}"
    return name


def _try_make_folder(folder: Path) -> bool:
    """Make a folder; False if the name exists already."""
    with convert_write_errors(folder):
        try:
            folder.mkdir()
        except FileExistsError:
            return False
        sync_folder(folder.parent)
    return True
