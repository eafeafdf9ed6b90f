"""The record of the privacy that runs have spent on some data. `FORMATS.md` describes its file."""

from __future__ import annotations

import fcntl
import math
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from neurofed.errors import DataError
from neurofed.storage import state_file
from neurofed.storage.files import convert_write_errors, make_folder

FORMAT: Final = 1
_VERSION_KEY: Final = "neurofed_spending"


class SpendingRecord:
    """What each run has spent, in the unit of `neurofed.privacy.guarantee`. Nothing is kept in memory."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def read(self) -> dict[str, float]:
        """The spending by run; empty if there is no file.

        Raises:
            DataError: if the file is damaged, or cannot be read.
        """
        try:
            self.path.lstat()
            _, facts = state_file.read(self.path)
            runs = {str(run): float(spent) for run, spent in facts["runs"].items()}
            if facts[_VERSION_KEY] == FORMAT and all(0 <= spent < math.inf for spent in runs.values()):
                return runs
        except FileNotFoundError:
            return {}
        except (OSError, DataError, AttributeError, KeyError, TypeError, ValueError):
            pass
        raise DataError(
            f"the record of spent privacy, {self.path}, is damaged or of a newer version: restore it from a backup. "
            "Deleting it would forget what has been spent"
        )

    @contextmanager
    def update(self) -> Iterator[dict[str, float]]:
        """Context manager: the result of `read`, to be changed. It is on the disk when the context ends without error.

        Raises:
            StorageError: if it cannot be written.
        """
        make_folder(self.path.parent)
        with convert_write_errors(self.path), self.path.with_suffix(".lock").open("a") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            runs = self.read()
            yield runs
            state_file.write(self.path, {}, {_VERSION_KEY: FORMAT, "runs": runs})
