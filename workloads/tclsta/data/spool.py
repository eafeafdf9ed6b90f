"""Keeps the decoded examples of a data set compressed, and on disk if they are many."""

from __future__ import annotations

import tempfile
import threading
import weakref
import zlib
from pathlib import Path

import numpy as np

from neurofed.storage.files import convert_write_errors
from workloads.data.private.examples import CACHE_BYTES
from workloads.readers.events.frames import Floats


class Spool:
    """A list of examples of one shape, rounded to float16. Beyond `memory_bytes`, it is a nameless file in $TMPDIR."""

    def __init__(self, memory_bytes: int = CACHE_BYTES) -> None:
        self._file = tempfile.SpooledTemporaryFile(memory_bytes)  # noqa: SIM115 - closed with this object
        weakref.finalize(self, self._file.close)
        self._offsets = [0]
        self._lock = threading.Lock()
        self._shape: tuple[int, ...] = ()

    def __len__(self) -> int:
        return len(self._offsets) - 1

    def append(self, example: Floats) -> None:
        """Add an example.

        Raises:
            StorageError: if the disk is full.
        """
        self._shape = example.shape
        packed = zlib.compress(example.astype(np.float16).tobytes(), 1)
        with self._lock, convert_write_errors(Path(tempfile.gettempdir())):
            self._offsets.append(self._file.seek(self._offsets[-1]) + self._file.write(packed))

    def __getitem__(self, index: int) -> Floats:
        with self._lock:
            start = self._file.seek(self._offsets[index])
            packed = self._file.read(self._offsets[index + 1] - start)
        return np.frombuffer(zlib.decompress(packed), np.float16).reshape(self._shape).astype(np.float32)
