"""The snapshot of a long log's beginning, stored beside the log. Opening the run then reads only the rest of the log.

The file is only a cache. If it is missing, damaged, of another version or of another log, the whole log is read.
"""

from __future__ import annotations

import hashlib
import logging
import zlib
from pathlib import Path
from typing import Final

from google.protobuf.message import DecodeError

from neurofed.errors import StorageError
from neurofed.revision import version
from neurofed.storage.files import write_atomically
from neurofed.storage.run_folder import SNAPSHOT_FILE
from neurofed.v1.monitor_pb2 import Snapshot, StoredSnapshot

_LOG = logging.getLogger(__name__)
MIN_INTERVAL_BYTES: Final = 1 << 21
_END_BYTES: Final = 4096


class SnapshotStore:
    """The stored snapshot of one log."""

    def __init__(self, log: Path) -> None:
        self._log, self._path = log, log.with_name(SNAPSHOT_FILE)
        self._due_bytes = MIN_INTERVAL_BYTES

    def load(self) -> StoredSnapshot:
        """The stored snapshot, or that of an empty log if there is none that fits."""
        try:
            content = zlib.decompress(self._path.read_bytes())
            stored = StoredSnapshot.FromString(content)
            if stored.version != version() or stored.end_sha256 != self._digest_end(stored.log_bytes):
                return StoredSnapshot()
        except (OSError, zlib.error, DecodeError):
            return StoredSnapshot()
        self._plan_next(stored.log_bytes, content)
        return stored

    def is_due(self, log_bytes: int) -> bool:
        """Whether a log of this length has grown enough for a new snapshot."""
        return log_bytes >= self._due_bytes

    def save(self, snapshot: Snapshot, log_bytes: int) -> None:
        """Store the snapshot of the log's first bytes, if the disk takes it."""
        content = b""
        try:
            digest = self._digest_end(log_bytes)
            stored = StoredSnapshot(version=version(), log_bytes=log_bytes, end_sha256=digest, snapshot=snapshot)
            content = stored.SerializeToString()
            write_atomically(self._path, zlib.compress(content, 1))
        except (OSError, StorageError) as error:
            _LOG.debug("the snapshot of %s is not stored: %s", self._log, error)
        self._plan_next(log_bytes, content)

    def _plan_next(self, log_bytes: int, content: bytes) -> None:
        """A large snapshot is stored less often, so that it never costs more than the events do."""
        self._due_bytes = log_bytes + max(MIN_INTERVAL_BYTES, len(content))

    def _digest_end(self, log_bytes: int) -> bytes:
        with self._log.open("rb") as file:
            start = file.seek(max(0, log_bytes - _END_BYTES))
            return hashlib.sha256(file.read(log_bytes - start)).digest()
