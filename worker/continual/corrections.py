"""Counts the labels of a folder that have been corrected. A correction lets a continual run train again."""

from __future__ import annotations

import logging
import os
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Final

import numpy as np
import xxhash

from neurofed.errors import DataError, StorageError
from neurofed.storage import state_file
from worker.continual.turnover import read_file_stamp

_LOG = logging.getLogger(__name__)
_MAX_ABSENT: Final = 100_000
"""So many files keep their label while they are away, as one does that waits for its label again."""


class CorrectionCounter:
    """Remembers a stamp of each example's file, which a move keeps, with a digest of its label.

    Args:
        path: the file that keeps them over a restart; None for no file.
    """

    def __init__(self, path: Path | None) -> None:
        self._path = path
        self._known: list[tuple[int, int]] = []
        self._labels: Mapping[str, str] | None = None
        self._corrected = 0
        if path and path.exists():
            try:
                arrays, facts = state_file.read(path)
                self._known = [(stamp, label) for stamp, label in arrays["labels"].tolist()]
                self._corrected = int(facts["corrected"])
            except (DataError, KeyError, TypeError, ValueError) as error:
                _LOG.warning("the count of corrected labels starts again: %s", error)

    def count_corrected(self, folder: Path, labels: Mapping[str, str], renamed: Collection[str] = ()) -> int:
        """How often an example has got another label.

        Args:
            folder: has the examples.
            labels: the label of each example that is there now, by its path.
            renamed: the earlier names of renamed classes. Leaving one that is gone is no correction.
        """
        if labels == self._labels:
            return self._corrected
        present = {(read_file_stamp(folder / path), _hash_label(label)) for path, label in labels.items()}
        gone = {_hash_label(name) for name in set(renamed) - set(labels.values())}
        lost = {stamp for stamp, label in set(self._known) - present if label not in gone}
        self._corrected += sum(stamp in lost for stamp, _ in present - set(self._known))
        stamps = {stamp for stamp, _ in present}
        absent = [pair for pair in self._known if pair[0] not in stamps][-_MAX_ABSENT:]
        self._known, self._labels = [*absent, *present], labels
        self._save()
        return self._corrected

    def _save(self) -> None:
        try:
            if self._path:
                labels = np.array(self._known, np.int64).reshape(-1, 2)
                state_file.write(self._path, {"labels": labels}, {"corrected": self._corrected})
        except StorageError as error:
            _LOG.warning("the number of corrected labels is not saved: %s", error)


def _hash_label(label: str) -> int:
    return xxhash.xxh3_64_intdigest(os.fsencode(label)) >> 1
