"""Keeps arrays that were computed from files on the disk, so that later epochs and runs need not compute them again.

    FOLDER/usage                    bytes in use, and the time of the last sweep. Writers lock this file
    FOLDER/PARENT/source            path of a folder with files
    FOLDER/PARENT/NAME-KEY          a checksum, and an array in NumPy's format

PARENT, NAME and KEY are digests. The checksum also covers the file's size and times, and the versions of the decoders.
So one test finds entries that are damaged or out of date. No failure of the cache is an error for its user.

While the cache is used, entries of deleted files are removed within about 20 minutes, and unused ones after 30 days.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import functools
import io
import logging
import os
import re
import shutil
import time
from collections.abc import Callable, Iterator
from importlib import metadata
from pathlib import Path
from typing import Any, Final, NamedTuple, Self

import numpy as np
import numpy.typing as npt
import xxhash

from neuro_engine.kernels.build import cache_folder
from neurofed import revision
from neurofed.errors import ConfigError
from neurofed.storage.npy_lock import NPY_LOCK
from workloads.data.clip_paths import find_source
from workloads.data.frame_folders import list_source_files
from workloads.notices import warn_once

Array = npt.NDArray[Any]
FOLDER_VARIABLE: Final = "NEUROFED_EXAMPLE_CACHE"
LIMIT_VARIABLE: Final = "NEUROFED_EXAMPLE_CACHE_MIB"
_DEFAULT_MIB, _MAX_MIB = 2048, 1 << 24
_FREE_BYTES = 1 << 30
"""Space that stays free for checkpoints and state. On a small disk, half of it does."""
_BLOCK_BYTES, _CHECKSUM_BYTES = 4096, 16
_LOCK_TIMEOUT_S, _SWEEP_INTERVAL_S, _PAUSE_AFTER_ERROR_S = 5.0, 600.0, 300.0
_IN_USE_S, _EXPIRY_S = 3600.0, 30 * 86400.0
"""An entry in use does not make room for another: data larger than the cache would be written again in each epoch."""
_DIGEST = re.compile("[0-9a-f]{32}")
_DECODERS = ("av", "numpy", "opencv-python-headless", "pillow", "pillow-heif", "scikit-image")
_LOG = logging.getLogger(__name__)


class CacheEntry(NamedTuple):
    """Where the array of a file is kept, and the version of the file from before the array was computed."""

    source: str
    name: str
    version: bytes


class DiskCache:
    """Arrays by file and key. Any number of threads and processes of one user may share the folder.

    A key names everything but the file that the array depends on: sizes, a window of a video, a network's digest.

    Args:
        folder: the folder of the cache. It is created when it is needed, and only its owner can open it.
        limit_bytes: most space on the disk. With 0, nothing is read or written.
    """

    def __init__(self, folder: Path, limit_bytes: int) -> None:
        self.folder, self._limit_bytes = folder, limit_bytes
        self._next_sweep_s = self._paused_until_s = -float("inf")
        self._trusted = False

    @classmethod
    def from_environment(cls) -> Self:
        """The user's cache.

        Raises:
            ConfigError: if the variable with its size is wrong.
        """
        text = os.environ.get(LIMIT_VARIABLE) or str(_DEFAULT_MIB)
        if not re.fullmatch("[0-9]{1,8}", text) or int(text) > _MAX_MIB:
            raise ConfigError(f"{LIMIT_VARIABLE}: expected a whole number from 0 to {_MAX_MIB}, got {text!r}")
        try:
            base = Path(os.environ.get(FOLDER_VARIABLE) or cache_folder()).absolute()
        except FileNotFoundError:  # there is no home folder
            return cls(Path(), 0)
        return cls(base / "decoded-examples", int(text) << 20)

    def read(self, path: Path, key: str, compute: Callable[[Path], Array]) -> Array:
        """`compute(path)`, from the cache if it is there. Errors are those of `compute`."""
        entry = self.locate(path, key)
        if (array := self.load(entry)) is None:
            self.store(entry, array := compute(path))
        return array

    def locate(self, path: Path, key: str) -> CacheEntry:
        """The entry for `load` and `store`. With these, arrays that are missing can be computed in batches."""
        file = find_source(path)
        key += path.name.removeprefix(file.name)  # each time range has its own entry
        source, name = os.path.split(os.path.realpath(file))
        version = f"{read_file_version(path)} {_read_decoder_versions()} {key}"
        return CacheEntry(source, f"{_hash(source)}/{_hash(name)}-{_hash(key)}", os.fsencode(version))

    def load(self, entry: CacheEntry) -> Array | None:
        """The array of an entry; None if it is missing, damaged or out of date."""
        self.sweep()
        if not self._trusted:
            return None
        with contextlib.suppress(OSError, ValueError, EOFError), (self.folder / entry.name).open("rb") as file:
            checksum, content = file.read(_CHECKSUM_BYTES), file.read()
            if checksum == _compute_checksum(entry, content):
                with contextlib.suppress(OSError):
                    if abs(time.time() - os.fstat(file.fileno()).st_mtime) > _SWEEP_INTERVAL_S:
                        os.utime(file.fileno())
                with NPY_LOCK:
                    array: Array = np.load(io.BytesIO(content), allow_pickle=False)
                return array
        return None

    def store(self, entry: CacheEntry, array: Array) -> None:
        """Keep an array, if there is room for it."""
        is_plain = type(array) is np.ndarray and not array.dtype.hasobject
        if not is_plain or array.nbytes >= self._limit_bytes or time.monotonic() < self._paused_until_s:
            return
        stream = io.BytesIO()
        np.save(stream, array, allow_pickle=False)
        content = stream.getvalue()
        try:
            with self._lock() as usage:
                self._write(usage, entry, _compute_checksum(entry, content) + content)
        except OSError as error:
            self._paused_until_s = time.monotonic() + _PAUSE_AFTER_ERROR_S
            if error.errno == errno.EROFS:  # as intended, in a container
                _LOG.info("decoded examples are not cached in %s: it is read-only", self.folder)
            else:
                warn_once(f"some decoded examples are not cached in {self.folder}: {error.strerror}")

    def sweep(self) -> None:
        """Remove the entries of deleted files, and those that are not used any more. It rests after each time."""
        if not self._limit_bytes or time.monotonic() < self._next_sweep_s or not os.path.isdir(self.folder):  # noqa: PTH112 - it never raises
            return
        self._next_sweep_s = time.monotonic() + _SWEEP_INTERVAL_S
        with contextlib.suppress(OSError), self._lock() as usage:
            used_bytes, swept_s = _read_usage(usage)
            if used_bytes > self._limit_bytes or abs(time.time() - swept_s) > _SWEEP_INTERVAL_S:
                self._remove_entries(usage, self._limit_bytes)

    @contextlib.contextmanager
    def _lock(self) -> Iterator[int]:
        """Context manager: the right to write, and the open file `usage`. A process that is killed gives it up."""
        self.folder.mkdir(0o700, parents=True, exist_ok=True)
        status = self.folder.stat()
        if status.st_uid != os.geteuid():
            raise PermissionError(errno.EPERM, f"it belongs to another user; set {FOLDER_VARIABLE}")
        if status.st_mode & 0o077:
            self.folder.chmod(0o700)
        self._trusted = True
        usage = os.open(self.folder / "usage", os.O_RDWR | os.O_CREAT, 0o600)
        try:
            deadline_s = time.monotonic() + _LOCK_TIMEOUT_S
            while not _try_lock(usage):
                if time.monotonic() > deadline_s:
                    raise TimeoutError(errno.ETIMEDOUT, "another process does not release it")
                time.sleep(0.002)
            yield usage
        finally:
            os.close(usage)

    def _write(self, usage: int, entry: CacheEntry, content: bytes) -> None:
        target = self.folder / entry.name
        need_bytes = _round_to_blocks(len(content))
        used_bytes, swept_s = _read_usage(usage)
        if not swept_s or used_bytes + need_bytes + 2 * _BLOCK_BYTES > self._limit_bytes:
            self._remove_entries(usage, self._limit_bytes * 9 // 10 - need_bytes)
            used_bytes, swept_s = _read_usage(usage)
        is_new_folder = not (target.parent / "source").exists()
        need_bytes += 2 * _BLOCK_BYTES * is_new_folder
        if used_bytes + need_bytes > self._limit_bytes:
            raise OSError(errno.EDQUOT, f"it has reached {self._limit_bytes >> 20} MiB; raise {LIMIT_VARIABLE}")
        disk = shutil.disk_usage(self.folder)
        if disk.free - need_bytes < min(_FREE_BYTES, disk.total // 2):
            raise OSError(errno.ENOSPC, "the disk is almost full")
        _write_usage(usage, used_bytes + need_bytes, swept_s)  # first, so that a kill leaves the number too high
        if is_new_folder:
            target.parent.mkdir(0o700, exist_ok=True)
            self._replace(target.parent / "source", os.fsencode(entry.source))
        self._replace(target, content)

    def _replace(self, target: Path, content: bytes) -> None:
        """Write a file at once. It is not flushed, because the checksum finds what a power cut leaves."""
        incoming = self.folder / "incoming"
        try:
            with open(incoming, "wb", opener=lambda path, flags: os.open(path, flags, 0o600)) as file:
                file.write(content)
            incoming.replace(target)
        except OSError:
            incoming.unlink(missing_ok=True)
            raise

    def _remove_entries(self, usage: int, target_bytes: int) -> None:
        """Sweep, and count again. Entries that are not in use go, oldest first, until `target_bytes` are left."""
        (self.folder / "incoming").unlink(missing_ok=True)
        folders = [folder for folder in self.folder.iterdir() if _DIGEST.fullmatch(folder.name)]
        used = {folder: sum(size for _, size, _ in found) for folder in folders if (found := _sweep_folder(folder))}
        used_bytes = sum(used.values()) + 2 * _BLOCK_BYTES * len(used)
        # A list of all entries takes much memory, so it is made only if some have to go.
        entries = (entry for folder in used if used_bytes > target_bytes for entry in _sweep_folder(folder))
        for age_s, size_bytes, path in sorted(entries, reverse=True):
            if used_bytes <= (self._limit_bytes if age_s < _IN_USE_S else target_bytes):
                break
            Path(path).unlink(missing_ok=True)
            used_bytes -= size_bytes
        _write_usage(usage, used_bytes, time.time())


def read_file_version(path: Path) -> tuple[int, ...]:
    """Size and times of a file, which show whether it has changed; empty for a missing file.

    Files from an archive often have the same size and time of modification. The time of the last change of the inode
    shows that one of them was renamed to another. A folder of frames has the sums over its frames.
    """
    try:
        statuses = [file.stat() for file in list_source_files(path)]
    except OSError:
        return ()
    versions = [(status.st_size, status.st_mtime_ns, status.st_ctime_ns) for status in statuses]
    return tuple(map(sum, zip(*versions, strict=True)))


def _sweep_folder(folder: Path) -> list[tuple[float, int, str]]:
    """Remove the entries of deleted files and expired ones. Returns age, size and path of the others."""
    try:
        names = {_hash(name) for name in os.listdir(os.fsdecode((folder / "source").read_bytes()))}  # noqa: PTH208
    except (OSError, ValueError):
        names = set()
    entries, now_s = [], time.time()
    with os.scandir(folder) as files:
        for file in (file for file in files if file.name != "source"):
            status = file.stat()
            age_s = abs(now_s - status.st_mtime)
            if file.name.partition("-")[0] in names and age_s < _EXPIRY_S:
                entries.append((age_s, _round_to_blocks(status.st_size), file.path))
            else:
                Path(file.path).unlink()
    if not entries:
        shutil.rmtree(folder)
    return entries


def _try_lock(descriptor: int) -> bool:
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def _read_usage(usage: int) -> tuple[int, float]:
    """Bytes in use, and the time of the last sweep. Both are 0 if they are not known."""
    found = re.fullmatch(rb" *(\d+) +(\d+)", os.pread(usage, 40, 0))
    return (int(found[1]), float(found[2])) if found else (0, 0.0)


def _write_usage(usage: int, used_bytes: int, swept_s: float) -> None:
    os.pwrite(usage, b"%20d%20d" % (used_bytes, swept_s), 0)


def _round_to_blocks(size_bytes: int) -> int:
    return size_bytes + -size_bytes % _BLOCK_BYTES


def _hash(text: str) -> str:
    return xxhash.xxh3_128_hexdigest(os.fsencode(text))


def _compute_checksum(entry: CacheEntry, content: bytes) -> bytes:
    checksum = xxhash.xxh3_128(entry.version)
    checksum.update(content)
    return checksum.digest()


@functools.cache
def _read_decoder_versions() -> str:
    versions = [revision.version()]
    for package in _DECODERS:
        with contextlib.suppress(metadata.PackageNotFoundError):
            versions.append(metadata.version(package))
    return " ".join(versions)
