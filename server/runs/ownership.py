"""Gives a folder of runs to one aggregator. Only that one changes the deployed models and the list of workers.

The lock is the kernel's, on the folder itself. So it ends with its process, however that ends, and needs no write.
The aggregator of `neurofed run` is a guest, which owns only its run.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import time
from collections.abc import Iterator
from pathlib import Path

from neurofed.errors import RunStateError
from neurofed.events.log import fold_beginning
from neurofed.storage.files import convert_write_errors, make_folder
from neurofed.storage.run_folder import SIMULATION_FILE, STATE_FOLDER

_RETRY_S = 0.05


def is_guest_run(events: Path) -> bool:
    """Whether the run with this log is not the aggregator's. Up to version 0.10, only the files beside it tell."""
    has_own_workers = events.with_name(SIMULATION_FILE).exists() or events.with_name(STATE_FOLDER).exists()
    return has_own_workers or fold_beginning(events).is_guest


@contextlib.contextmanager
def own_folder(runs: Path) -> Iterator[None]:
    """Be the folder's aggregator in this context. It waits for a guest that is deleting a run.

    Raises:
        RunStateError: if another aggregator owns the folder.
        StorageError: if the folder cannot be made or opened.
    """
    with _open_folder(runs) as descriptor:
        while not _try_lock(descriptor, fcntl.LOCK_EX):
            if not _try_lock(descriptor, fcntl.LOCK_SH):
                raise RunStateError(
                    f"another aggregator uses the folder {runs.absolute()}: stop it, or choose another --out"
                )
            fcntl.flock(descriptor, fcntl.LOCK_UN)
            time.sleep(_RETRY_S)
        yield


@contextlib.contextmanager
def borrow_folder(runs: Path) -> Iterator[None]:
    """Keep an aggregator from starting in the folder, for a moment.

    Raises:
        RunStateError: if one owns the folder.
    """
    with _open_folder(runs) as descriptor:
        if not _try_lock(descriptor, fcntl.LOCK_SH):
            raise RunStateError(f"`neurofed server` uses the folder {runs.absolute()}: do this on its dashboard")
        yield


@contextlib.contextmanager
def _open_folder(runs: Path) -> Iterator[int]:
    make_folder(runs)
    with convert_write_errors(runs):
        descriptor = os.open(runs, os.O_RDONLY | os.O_DIRECTORY)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def _try_lock(descriptor: int, kind: int) -> bool:
    try:
        fcntl.flock(descriptor, kind | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True
