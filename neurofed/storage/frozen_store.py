"""Stores frozen files, such as a pretrained backbone, under their SHA-256 digest.

FOLDER/frozen/DIGEST                the file; FOLDER is a run, a worker's state, or the machine's cache
FOLDER/frozen/.DIGEST.OWNER.part    its first bytes, during a download

A digest names the same bytes wherever they are. So a process looks for a file in all stores that it has opened.
"""

from __future__ import annotations

import contextlib
import hashlib
import logging
import os
import re
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path
from typing import Final

import xxhash

from neuro_engine.kernels.build import cache_folder
from neurofed.errors import DataError
from neurofed.storage.files import convert_write_errors, make_folder, sync_folder, write_atomically
from neurofed.storage.run_folder import FROZEN_FOLDER
from neurofed.storage.state_file import read_facts_text
from neurofed.transport.framing import CHUNK_BYTES
from neurofed.transport.record_names import FROZEN_FILE

_LOG = logging.getLogger(__name__)
CACHE_VARIABLE: Final = "NEUROFED_FROZEN_CACHE"
MAX_FILE_BYTES: Final = 1 << 30
MAX_TASK_FILES: Final = 8
KEEP_BYTES: Final = 1 << 30
"""A worker and a cache keep this much of the files that were used last."""
_DIGEST = re.compile(r"[0-9a-f]{64}")

_opened: dict[Path, None] = {}
"""The folders of the stores that this process has opened, in order."""
_intact: dict[tuple[Path, int, int], bytes] = {}
"""A quick hash of each file whose digest was right. It shows later damage, and SHA-256 takes ten times as long."""


def require_digest(text: object) -> str:
    """Check a digest before it becomes the name of a file.

    Raises:
        DataError: if it is not 64 hexadecimal digits in lower case.
    """
    if not isinstance(text, str) or not _DIGEST.fullmatch(text):
        raise DataError(f"expected a SHA-256 digest of 64 hexadecimal digits, got {repr(text)[:80]}")
    return text


def list_task_files(config: Mapping[str, object]) -> list[str]:
    """The digests of the files that a task's configuration names.

    Raises:
        DataError: if one is malformed, or there are too many.
    """
    digests = sorted({require_digest(value) for key, value in config.items() if key.startswith(FROZEN_FILE)})
    if len(digests) > MAX_TASK_FILES:
        raise DataError(f"expected a task with at most {MAX_TASK_FILES} frozen files, got {len(digests)}")
    return digests


def search_in(parent: Path) -> None:
    """Let `find` and `read` look in the store of a folder too, such as that of a run."""
    _opened[parent.absolute() / FROZEN_FOLDER] = None


class FrozenStore:
    """The frozen files in a folder. Once it is opened, `find` and `read` look there.

    Args:
        parent: the folder of a run, of a worker's state, or of the cache. Nothing is written until a file is added.
    """

    def __init__(self, parent: Path) -> None:
        self.folder = parent.absolute() / FROZEN_FOLDER
        search_in(parent)

    def get_path(self, digest: str) -> Path:
        """Where the store has this file, or would have it."""
        return self.folder / require_digest(digest)

    def add(self, content: bytes) -> str:
        """Store a file, and return its digest.

        Raises:
            DataError: if it is empty or too large.
            StorageError: if it cannot be written.
        """
        _require_size(len(content))
        digest = hashlib.sha256(content).hexdigest()
        if not _is_intact(self.get_path(digest)):
            make_folder(self.folder)
            write_atomically(self.get_path(digest), content)
        return digest

    def adopt(self, digest: str) -> None:
        """Copy a file from another store. On the same disk, the copy is a link and takes no space.

        Raises:
            DataError: if no store has it.
            StorageError: if it cannot be written.
        """
        if _is_intact(path := self.get_path(digest)):
            return
        make_folder(self.folder)
        if source := find(digest):
            with contextlib.suppress(OSError):
                os.link(source, path)
                sync_folder(self.folder)
                return
        self.add(read(digest))

    def list_recent(self, count: int) -> list[Path]:
        """So many of the files that were used last, the newest first."""
        try:
            files = [path for path in self.folder.iterdir() if _DIGEST.fullmatch(path.name)]
            return sorted(files, key=lambda path: path.stat().st_mtime, reverse=True)[:count]
        except OSError:  # there is no folder yet, or another process prunes it
            return []

    def prune(self, in_use: Collection[str]) -> None:
        """Delete the files that were used longest ago, until `KEEP_BYTES` are left.

        Those `in_use` stay, and so do those of the model files beside the store, such as a worker's deployed models.
        """
        with contextlib.suppress(OSError):  # another process may prune too
            facts = "".join(map(read_facts_text, self.folder.parent.glob("*.safetensors")))
            in_use = [*in_use, *_DIGEST.findall(facts)]
            files = [(path.stat(), path) for path in self.folder.iterdir() if _DIGEST.search(path.name)]
            total_bytes = sum(status.st_size for status, _ in files)
            for status, path in sorted(files, key=lambda file: file[0].st_mtime):
                if total_bytes > KEEP_BYTES and not any(digest in path.name for digest in in_use):
                    path.unlink()
                    total_bytes -= status.st_size


def open_cache() -> FrozenStore | None:
    """The store in $NEUROFED_FROZEN_CACHE, or else in this machine's cache; None if the user has no home folder."""
    try:
        return FrozenStore(Path(os.environ.get(CACHE_VARIABLE) or cache_folder()))
    except FileNotFoundError:
        return None


def find(digest: str) -> Path | None:
    """An undamaged file with this digest; None if no store has one. It then counts as recently used."""
    for path in _list_candidates(digest):
        if _is_intact(path):
            with contextlib.suppress(OSError):
                os.utime(path)
            return path
    return None


def read(digest: str) -> bytes:
    """The bytes of a file, checked against its digest.

    Raises:
        DataError: if no store has an undamaged copy.
    """
    for path in _list_candidates(digest):
        with contextlib.suppress(OSError):
            key, content = _identify(path), path.read_bytes()
            quick_hash = xxhash.xxh3_128_digest(content)
            if _intact.get(key) == quick_hash or hashlib.sha256(content).hexdigest() == digest:
                _intact[key] = quick_hash
                return content
            _intact.pop(key, None)
    damaged = next((path for path in _list_candidates(digest) if os.path.exists(path)), digest)  # noqa: PTH110 (never raises)
    raise DataError(
        f"the frozen file {damaged} is missing or damaged: copy it from the folder `{FROZEN_FOLDER}` of the original "
        "run, or of a worker's state"
    )


def read_piece(path: Path, offset: int, max_bytes: int) -> tuple[bytes, int]:
    """At most `max_bytes` of a file from `offset` on, and the size of the file."""
    with path.open("rb") as file:
        return os.pread(file.fileno(), max_bytes, offset), os.fstat(file.fileno()).st_size


def _list_candidates(digest: str) -> Iterator[Path]:
    open_cache()
    return (folder / require_digest(digest) for folder in reversed(list(_opened)))


def _is_intact(path: Path) -> bool:
    try:
        if (key := _identify(path)) in _intact:
            return True
        digest, quick_hash = _hash_file(path)
        if digest != path.name:
            _LOG.warning("%s is damaged, and is not used", path)
            return False
    except OSError:
        return False
    _intact[key] = quick_hash
    return True


def _identify(path: Path) -> tuple[Path, int, int]:
    status = path.stat()
    return path, status.st_ino, status.st_size


def _hash_file(path: Path) -> tuple[str, bytes]:
    """The digest, and the quick hash."""
    digest, quick_hash = hashlib.sha256(), xxhash.xxh3_128()
    with path.open("rb") as file:
        while chunk := file.read(CHUNK_BYTES):
            digest.update(chunk)
            quick_hash.update(chunk)
    return digest.hexdigest(), quick_hash.digest()


def _require_size(size_bytes: int) -> None:
    if not 0 < size_bytes <= MAX_FILE_BYTES:
        raise DataError(f"expected a frozen file of 1 to {MAX_FILE_BYTES} bytes, got {size_bytes}")


class Download:
    """A file that arrives in pieces. They are on the disk, so a download continues after a restart.

    Args:
        store: gets the file.
        digest: of the whole file.
        owner: distinguishes the processes that share the store.

    Attributes:
        offset: the number of bytes that have arrived.
        complete: whether the store has the file.
    """

    def __init__(self, store: FrozenStore, digest: str, owner: str) -> None:
        self._store, self._digest, self._path = store, digest, store.get_path(digest)
        self._part = store.folder / f".{digest}.{hashlib.sha256(owner.encode()).hexdigest()[:8]}.part"
        self.offset = self._part.stat().st_size if self._part.exists() else 0
        self._resumed, self.complete = self.offset > 0, False

    def append(self, data: bytes, size_bytes: int) -> None:
        """Add the bytes at `offset` of a file of `size_bytes`. The last piece completes the file.

        If bytes of an earlier process turn out to be damaged, for example by a power cut, `offset` goes back to 0.

        Raises:
            DataError: if the piece cannot be the next one, or the file does not have its digest.
            StorageError: if it cannot be written.
        """
        _require_size(size_bytes)
        if len(data) > max(0, size_bytes - self.offset) or (not data and self.offset < size_bytes):
            raise DataError(f"expected the next piece of {size_bytes} bytes at {self.offset}, got {len(data)} bytes")
        make_folder(self._store.folder)
        with convert_write_errors(self._part):
            with self._part.open("ab") as file:
                file.write(data)
                self.offset += len(data)
                if self.offset < size_bytes:
                    return
                file.flush()
                os.fsync(file.fileno())
            self._finish()

    def _finish(self) -> None:
        if _hash_file(self._part)[0] == self._digest:
            self._part.replace(self._path)
            sync_folder(self._store.folder)
            self.complete = True
            return
        self._part.unlink()
        resumed, self._resumed, self.offset = self._resumed, False, 0
        if not resumed:
            raise DataError(f"the received frozen file does not have its SHA-256 digest {self._digest}")
