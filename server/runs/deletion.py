"""Deletes the folder of a run, so that a crash leaves either all of it or nothing under its name."""

from __future__ import annotations

import fcntl
import shutil
import tempfile
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from neurofed.errors import RunStateError
from neurofed.storage.files import convert_write_errors, make_folder
from neurofed.storage.run_folder import EVENTS_FILE
from server.fleet.workers import Worker

_TRASH_FOLDER: Final = ".deleted"


def move_to_trash(folder: Path) -> None:
    """Take a run's folder away in one step. A new run of its name would else find the remaining checkpoints.

    Raises:
        RunStateError: if another process is writing to the run.
        StorageError: if the folder cannot be moved.
    """
    if not (folder / EVENTS_FILE).exists():
        return
    trash = folder.parent / _TRASH_FOLDER
    make_folder(trash)
    with convert_write_errors(folder), (folder / EVENTS_FILE).open("rb") as log:
        try:
            fcntl.flock(log, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise RunStateError(f"another process is writing to run {folder.name!r}: stop it first") from None
        folder.rename(Path(tempfile.mkdtemp(dir=trash), folder.name))


def empty_trash(runs: Path) -> None:
    """Remove the files of deleted runs. What cannot be removed now goes with the next run that is deleted."""
    for folder in (runs / _TRASH_FOLDER).glob("*"):
        shutil.rmtree(folder, ignore_errors=True)


def list_predicting(workers: Iterable[Worker], data: str) -> list[str]:
    """The workers that may predict with the model of a data name. One that has not joined this process may, too."""
    return sorted(
        worker.name
        for worker in workers
        if not worker.session or (worker.serves and data in (worker.serves_data or worker.data or [""]))
    )
