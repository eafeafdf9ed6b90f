"""Keeps arrays that were computed from files on the disk, so that later epochs and runs need not compute them again.

    FOLDER/usage                    bytes in use, and the time of the last sweep. Writers lock this file
    FOLDER/arrays/FILE-KEY          a checksum, and an array in NumPy's format
    FOLDER/PARENT/source            path of a folder with files
    FOLDER/PARENT/NAME.FILE         an empty reference: a file in that folder needs the arrays of FILE

All names in capitals are digests. FILE is that of `hash_files`, so a link or a move keeps the arrays of a file. The
checksum also covers the versions of the decoders. No failure of the cache is an error for its user.

While the cache is used, arrays of deleted files are removed within two hours, and unused ones after 30 days.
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
from workloads.data.private.file_digest import hash_files, read_file_version
from workloads.notices import warn_once
from workloads.readers.clip_paths import ClipPath, find_source
from workloads.readers.frame_folders import list_source_files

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
_SPARE_SHARE, _SPARE_EVICTS_AFTER_S = 0.8, 86400.0
"""Spare entries fill the cache only to this share, and replace only entries that were not used for so long."""
_MOVE_S = 3600.0
"""A missing file may have been moved. Its arrays wait so long for a reference from its new place."""
_SMALL_FILE_BYTES = 128 << 10
"""Hashing such a file again is as fast as looking its digest up."""
_ARRAYS, _MISSING = "arrays", ".missing"
_DIGEST = re.compile("[0-9a-f]{32}")
_DECODERS = ("av", "numpy", "opencv-python-headless", "pillow", "pillow-heif", "scikit-image")
_LOG = logging.getLogger(__name__)


class CacheEntry(NamedTuple):
    """Where the array of a file is kept.

    Attributes:
        path: the file.
        version: its version from before the array was computed.
        digest: identifies the file; empty if the file or the cache cannot be read.
        key: see `DiskCache`.
        is_spare: whether the array may never be needed. It then never counts as in use, so it makes room for others.
    """

    path: Path
    version: tuple[int, ...]
    digest: str
    key: str
    is_spare: bool = False

    @property
    def name(self) -> str:
        """The array's path in the cache."""
        return f"{_ARRAYS}/{self.digest}-{_hash(self.key)}"


class DiskCache:
    """Arrays by file and key. Any number of threads and processes of one user may share the folder.

    A key names everything but the file that the array depends on: sizes, a window of a video, a network's digest.

    Args:
        folder: the folder of the cache. It is created when it is needed, and only its owner can open it.
        limit_bytes: most space on the disk. With 0, nothing is read or written.
    """

    def __init__(self, folder: Path, limit_bytes: int) -> None:
        self.folder, self._limit_bytes = folder, limit_bytes
        self._next_sweep_s = self._paused_until_s = self._no_spare_until_s = -float("inf")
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

    def read(self, path: Path, key: str, compute: Callable[[Path], Array], *, from_header: bool = False) -> Array:
        """`compute(path)`, from the cache if it is there. Errors are those of `compute`."""
        entry = self.locate(path, key, from_header=from_header)
        if (array := self.load(entry)) is None:
            self.store(entry, array := compute(path))
        return array

    def locate(self, path: Path, key: str, *, from_header: bool = False) -> CacheEntry:
        """The entry for `load` and `store`. With these, arrays that are missing can be computed in batches.

        `from_header` is for an array that depends only on the ends of the file. The rest is then not read.
        """
        file = find_source(path)
        is_folder = bool(ClipPath.parse(path).frame_rate)
        ending = "" if is_folder else file.suffix.lower()  # it may choose the decoder
        time_range = path.name.removeprefix(file.name)
        version = read_file_version(path)
        digest = b""
        if self._limit_bytes and version:
            with contextlib.suppress(OSError):
                if not self._trusted:
                    self._create_folder()
                if from_header or version[0] <= _SMALL_FILE_BYTES:
                    digest = hash_files(list_source_files(path), only_ends=from_header)
                else:
                    digest = self._read_digest(path if is_folder else file, version)
        return CacheEntry(path, version, digest.hex(), f"{key} {ending}{time_range}")

    def _read_digest(self, path: Path, version: tuple[int, ...]) -> bytes:
        """`hash_files` for a large file. It is read once for each path and version."""
        real_path = Path(os.path.realpath(path))
        entry = CacheEntry(path, version, _hash(f"{real_path} {version}"), "digest")
        if (digest := self.load(entry)) is None:
            digest = np.frombuffer(_hash_large_file(real_path, version), np.uint8)
            self.store(entry, digest)
        return digest.tobytes()

    def load(self, entry: CacheEntry) -> Array | None:
        """The array of an entry; None if it is missing, damaged or out of date."""
        self.sweep()
        if not self._trusted or not entry.digest:
            return None
        with contextlib.suppress(OSError, ValueError, EOFError), (self.folder / entry.name).open("rb") as file:
            checksum, content = file.read(_CHECKSUM_BYTES), file.read()
            if checksum == _compute_checksum(entry, content):
                with contextlib.suppress(OSError):
                    self._record_use(entry, file.fileno())
                with NPY_LOCK:
                    array: Array = np.load(io.BytesIO(content), allow_pickle=False)
                return array
        return None

    def _record_use(self, entry: CacheEntry, descriptor: int) -> None:
        if abs(time.time() - os.fstat(descriptor).st_mtime) > _SWEEP_INTERVAL_S:
            _set_time_of_use(descriptor, entry)
        if not self._locate_reference(entry)[1].exists():
            with self._lock():
                self._add_reference(entry)

    def store(self, entry: CacheEntry, array: Array) -> None:
        """Keep an array, if there is room for it."""
        is_plain = type(array) is np.ndarray and not array.dtype.hasobject
        if not is_plain or array.nbytes >= self._limit_bytes or time.monotonic() < self._paused_until_s:
            return
        if entry.is_spare and time.monotonic() < self._no_spare_until_s:
            return
        if read_file_version(entry.path) != entry.version:  # the array may be of another content than the digest
            return
        stream = io.BytesIO()
        np.save(stream, array, allow_pickle=False)
        content = stream.getvalue()
        try:
            with self._lock() as usage:
                if entry.digest and (not entry.is_spare or self._make_spare_room(usage, len(content))):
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

    def _create_folder(self) -> None:
        self.folder.mkdir(0o700, parents=True, exist_ok=True)
        status = self.folder.stat()
        if status.st_uid != os.geteuid():
            raise PermissionError(errno.EPERM, f"it belongs to another user; set {FOLDER_VARIABLE}")
        if status.st_mode & 0o077:
            self.folder.chmod(0o700)
        self._trusted = True

    @contextlib.contextmanager
    def _lock(self) -> Iterator[int]:
        """Context manager: the right to write, and the open file `usage`. A process that is killed gives it up."""
        self._create_folder()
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

    def _make_spare_room(self, usage: int, need_bytes: int) -> bool:
        most_bytes = int(_SPARE_SHARE * self._limit_bytes) - need_bytes
        if _read_usage(usage)[0] > most_bytes:
            self._remove_entries(usage, most_bytes * 9 // 10, _SPARE_EVICTS_AFTER_S)
        if _read_usage(usage)[0] > most_bytes:
            self._no_spare_until_s = time.monotonic() + _PAUSE_AFTER_ERROR_S
            return False
        return True

    def _write(self, usage: int, entry: CacheEntry, content: bytes) -> None:
        target = self.folder / entry.name
        need_bytes = _round_to_blocks(len(content))
        used_bytes, swept_s = _read_usage(usage)
        if not swept_s or used_bytes + need_bytes + 2 * _BLOCK_BYTES > self._limit_bytes:
            self._remove_entries(usage, self._limit_bytes * 9 // 10 - need_bytes)
            used_bytes, swept_s = _read_usage(usage)
        is_new_folder = not self._locate_reference(entry)[1].parent.exists()
        need_bytes += 2 * _BLOCK_BYTES * is_new_folder
        if used_bytes + need_bytes > self._limit_bytes:
            raise OSError(errno.EDQUOT, f"it has reached {self._limit_bytes >> 20} MiB; raise {LIMIT_VARIABLE}")
        disk = shutil.disk_usage(self.folder)
        if disk.free - need_bytes < min(_FREE_BYTES, disk.total // 2):
            raise OSError(errno.ENOSPC, "the disk is almost full")
        _write_usage(usage, used_bytes + need_bytes, swept_s)  # first, so that a kill leaves the number too high
        self._add_reference(entry)
        target.parent.mkdir(0o700, exist_ok=True)
        self._replace(target, content)
        _set_time_of_use(target, entry)

    def _locate_reference(self, entry: CacheEntry) -> tuple[str, Path]:
        """The folder of an entry's file, and the file's reference."""
        source, name = os.path.split(os.path.realpath(find_source(entry.path)))
        return source, self.folder / _hash(source) / f"{_hash(name)}.{entry.digest}"

    def _add_reference(self, entry: CacheEntry) -> None:
        source, reference = self._locate_reference(entry)
        if not (reference.parent / "source").exists():
            reference.parent.mkdir(0o700, exist_ok=True)
            self._replace(reference.parent / "source", os.fsencode(source))
        reference.touch(0o600)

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

    def _remove_entries(self, usage: int, target_bytes: int, in_use_s: float | None = None) -> None:
        """Sweep, and count again. Entries that are not in use go, oldest first, until `target_bytes` are left."""
        (self.folder / "incoming").unlink(missing_ok=True)
        in_use_s = in_use_s or _IN_USE_S
        arrays = self.folder / _ARRAYS
        arrays.mkdir(0o700, exist_ok=True)
        stored = {name.partition("-")[0] for name in os.listdir(arrays)}  # noqa: PTH208
        needed: set[str] = set()
        used_bytes = 0
        for folder in self.folder.iterdir():
            if _DIGEST.fullmatch(folder.name) and (digests := _sweep_references(folder, stored)):
                needed |= digests
                used_bytes += 2 * _BLOCK_BYTES
        used_bytes += sum(size_bytes for _, size_bytes, _ in _sweep_arrays(arrays, needed))
        # A list of all entries takes much memory, so it is made only if some have to go.
        entries = sorted(_sweep_arrays(arrays, needed), reverse=True) if used_bytes > target_bytes else []
        for age_s, size_bytes, path in entries:
            if used_bytes <= (self._limit_bytes if age_s < in_use_s else target_bytes):
                break
            Path(path).unlink(missing_ok=True)
            used_bytes -= size_bytes
        _write_usage(usage, used_bytes, time.time())


@functools.lru_cache(maxsize=1024)  # a full cache cannot keep the digest, but each range of a recording needs it
def _hash_large_file(path: Path, _version: tuple[int, ...]) -> bytes:
    return hash_files(list_source_files(path))


def _set_time_of_use(file: Path | int, entry: CacheEntry) -> None:
    used_s = time.time() - (_IN_USE_S if entry.is_spare else 0)
    os.utime(file, (used_s, used_s))


def _sweep_references(folder: Path, stored: set[str]) -> set[str]:
    """Remove the references of deleted files, and those without `stored` arrays. Returns the digests of the others."""
    try:
        names = {_hash(name) for name in os.listdir(os.fsdecode((folder / "source").read_bytes()))}  # noqa: PTH208
    except (OSError, ValueError):
        names = set()
    digests = set()
    now_s = time.time()
    for reference in folder.iterdir():
        if reference.name == "source":
            continue
        name, _, digest = reference.name.removesuffix(_MISSING).partition(".")
        is_missing = name not in names
        was_missing = reference.suffix == _MISSING
        if digest not in stored or (is_missing and was_missing and abs(now_s - reference.stat().st_mtime) > _MOVE_S):
            reference.unlink()
            continue
        if is_missing != was_missing:
            os.utime(reference, (now_s, now_s))
            reference.replace(folder / f"{name}.{digest}{_MISSING if is_missing else ''}")
        digests.add(digest)
    if not digests:
        shutil.rmtree(folder)
    return digests


def _sweep_arrays(folder: Path, needed: set[str]) -> Iterator[tuple[float, int, str]]:
    """Remove the arrays that have expired, or whose digest is not `needed`. Yields age, size and path of the others."""
    now_s = time.time()
    with os.scandir(folder) as files:
        for file in files:
            status = file.stat()
            age_s = abs(now_s - status.st_mtime)
            if file.name.partition("-")[0] in needed and age_s < _EXPIRY_S:
                yield age_s, _round_to_blocks(status.st_size), file.path
            else:
                Path(file.path).unlink()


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
    checksum = xxhash.xxh3_128(f"{entry.name} {_read_decoder_versions()}".encode())
    checksum.update(content)
    return checksum.digest()


@functools.cache
def _read_decoder_versions() -> str:
    versions = [revision.version()]
    for package in _DECODERS:
        with contextlib.suppress(metadata.PackageNotFoundError):
            versions.append(metadata.version(package))
    return " ".join(versions)
