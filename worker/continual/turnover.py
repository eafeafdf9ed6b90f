"""Counts the examples that a folder once had. A camera that deletes a file for each new one has new examples too."""

from __future__ import annotations

import logging
import os
from collections.abc import Iterable
from pathlib import Path

import numpy as np
import xxhash

from neurofed.errors import DataError, StorageError
from neurofed.storage import state_file

_LOG = logging.getLogger(__name__)


class DeletionCounter:
    """Remembers digests of a folder's file names.

    Args:
        path: the file that keeps them over a restart; None for no file.
    """

    def __init__(self, path: Path | None) -> None:
        self._path = path
        self._name_digests = np.empty(0, np.int64)
        self._deleted = 0
        if path and path.exists():
            try:
                arrays, facts = state_file.read(path)
                self._name_digests = np.array(arrays["names"])
                self._deleted = int(facts["deleted"])
            except (DataError, KeyError, TypeError) as error:
                _LOG.warning("the count of deleted examples starts again: %s", error)

    @property
    def has_seen_files(self) -> bool:
        """Whether the folder has ever had examples."""
        return bool(len(self._name_digests) or self._deleted)

    def count_deleted(self, names: Iterable[str]) -> int:
        """The number of all files that have disappeared, given those that are there now."""
        digests = np.sort(np.fromiter((xxhash.xxh3_64_intdigest(os.fsencode(name)) >> 1 for name in names), np.int64))
        if not np.array_equal(digests, self._name_digests):
            self._deleted += len(np.setdiff1d(self._name_digests, digests))
            self._name_digests = digests
            try:
                if self._path:
                    state_file.write(self._path, {"names": digests}, {"deleted": self._deleted})
            except StorageError as error:
                _LOG.warning("the number of deleted examples is not saved: %s", error)
        return self._deleted
