"""Counts the examples that a folder once had. A camera that deletes a file for each new one has new examples too.

The examples of a folder and its deleted ones together grow by one for each new example. So a file that is renamed, or
moves to another class, is not deleted. Neither is one that comes back, or that waits for its label again.
"""

from __future__ import annotations

import logging
import os
from collections import Counter
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final

import numpy as np
import xxhash

from neurofed.errors import DataError, StorageError
from neurofed.storage import state_file
from workloads.data.private.file_digest import read_file_version

_LOG = logging.getLogger(__name__)
_MAX_REMEMBERED: Final = 100_000
"""So many of the last deleted examples are recognised if they come back."""
_UNKNOWN: Final = 0


class DeletionCounter:
    """Remembers a digest of each example's name, and a stamp of its file.

    Args:
        path: the file that keeps them over a restart; None for no file.
    """

    def __init__(self, path: Path | None) -> None:
        self._path = path
        self._stamps: dict[int, int] = {}
        self._deleted_stamps: list[int] = []
        self._deleted = 0
        if path and path.exists():
            try:
                arrays, facts = state_file.read(path)
                names = arrays["names"].tolist()
                stamps = arrays["stamps"].tolist() if "stamps" in arrays else [_UNKNOWN] * len(names)  # up to 0.9
                self._stamps = dict(zip(names, stamps, strict=True))
                self._deleted_stamps = arrays["deleted"].tolist() if "deleted" in arrays else []
                self._deleted = int(facts["deleted"])
            except (DataError, KeyError, TypeError, ValueError) as error:
                _LOG.warning("the count of deleted examples starts again: %s", error)

    @property
    def has_seen_files(self) -> bool:
        """Whether the folder has ever had examples."""
        return bool(self._stamps or self._deleted)

    def count_deleted(self, folder: Path, paths: Mapping[str, str], unlabelled: Iterable[Path] = ()) -> int:
        """The number of all examples that have disappeared.

        Args:
            folder: has the examples.
            paths: the path in it of each example that is there now, by its name.
            unlabelled: the frames without a label. An undone label has put its frame there.
        """
        present = {_hash(os.fsencode(name)): path for name, path in paths.items()}
        stamps = {name: self._stamps.get(name) or read_file_stamp(folder / path) for name, path in present.items()}
        if stamps == self._stamps:
            return self._deleted
        missing = Counter(self._deleted_stamps)
        missing.update(stamp for name, stamp in self._stamps.items() if name not in stamps)
        missing -= Counter(stamp for name, stamp in stamps.items() if name not in self._stamps)
        if missing:
            missing -= Counter(map(read_file_stamp, unlabelled))
        self._deleted += missing.total() - len(self._deleted_stamps)
        self._stamps, self._deleted_stamps = stamps, list(missing.elements())[-_MAX_REMEMBERED:]
        self._save()
        return self._deleted

    def _save(self) -> None:
        numbers = {"names": list(self._stamps), "stamps": list(self._stamps.values()), "deleted": self._deleted_stamps}
        try:
            if self._path:
                arrays = {name: np.array(values, np.int64) for name, values in numbers.items()}
                state_file.write(self._path, arrays, {"deleted": self._deleted})
        except StorageError as error:
            _LOG.warning("the number of deleted examples is not saved: %s", error)


def read_file_stamp(path: Path) -> int:
    """A digest of a file's size and time of modification, which a move keeps. It needs no content to be read."""
    return _hash(repr(read_file_version(path)[:2]).encode())


def _hash(content: bytes) -> int:
    return xxhash.xxh3_64_intdigest(content) >> 1
