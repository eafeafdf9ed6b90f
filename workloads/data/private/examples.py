"""A worker's own examples during training. They are read when they are needed, and decoded ones are cached."""

from __future__ import annotations

import hashlib
import logging
import mmap
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path
from typing import Any, Final, NamedTuple, Protocol, runtime_checkable

import numpy as np
import numpy.typing as npt

from neurofed.errors import DataError
from workloads.data.private.cached_reading import decode_file, read_feature_input
from workloads.data.private.caption_table import CaptionTable
from workloads.data.private.class_names import create_class_matcher
from workloads.data.private.disk_cache import CacheEntry, DiskCache
from workloads.data.private.file_digest import read_file_version
from workloads.data.private.held_out import Example
from workloads.data.private.renames import apply_renames

CACHE_BYTES: Final = 64 << 20
"""Most memory for decoded examples."""
_SLAB_BYTES, _ALIGNMENT_BYTES = 32 << 10, 16
_LOG = logging.getLogger(__name__)

Array = npt.NDArray[Any]
Decode = Callable[[Path], Array]
"""A function that reads a file. It raises `DataError` or `OSError` if the file cannot be read.

If it has an attribute `cache_key`, its results are also kept on the disk for later runs. That text must name everything
but the file's content and ending that the result depends on."""


@dataclass(frozen=True, slots=True)
class BatchDecode:
    """A `Decode` with a second step that is faster in batches, such as a network.

    Attributes:
        decode: the first step. Without a `cache_key`, nothing is kept on the disk.
        key: names everything that the second step depends on.
        compute: the second step, from stacked arrays to one for each. No result may depend on the rest of its batch.
        batch_size: most arrays that `compute` gets at once.
    """

    decode: Decode
    key: str
    compute: Callable[[Array], Array] = field(compare=False)
    batch_size: int = field(compare=False)

    @property
    def cache_key(self) -> str:
        first = getattr(self.decode, "cache_key", "")
        return f"{first} {self.key}" if first else ""

    def __call__(self, path: Path) -> Array:
        """Both steps for one file."""
        result: Array = self.compute(self.decode(path)[None])[0]
        return result


@runtime_checkable
class TakesOwnData(Protocol):
    """An optional method of a task that can train on a worker's own data.

    After the call, every partition has the same examples: `train_batches` uses all that are not held out, and
    `evaluate` uses those that are. The number of the partition only changes the order.
    """

    def use_own_data(self, own: OwnData) -> None:
        """Train and evaluate on these examples."""


class LoadedRow(NamedTuple):
    """Where an example is that is no file: a `workloads.data.dataset.Dataset`, and the index into it."""

    dataset: Any
    position: int


class OwnData:
    """The examples of one task.

    Args:
        folder: the folder of the examples.
        examples: as `list_examples` returns them.
        decoded: cache of earlier tasks.

    Attributes:
        folder: the folder of the examples.
        train: examples for training.
        test: examples that are held out.
        added: in a round of sums, the paths of the training examples that the run's first sums did not have.
        unreadable: paths of examples that could not be read.
        other_classes: number of examples whose class the run does not have.
        only_chooses: whether the held-out examples are of groups that also train. Their scores are not shown.
        changed_round: the round from which they differ from those that an earlier version has listed; else 0.
        captions: those of the folder, as the run reads them; None if they are not read yet.
        rows: if a `FolderLoader` has made the examples, the place of each. Their paths then name their content.
        is_divided: whether that loader has chosen the held-out examples itself.
        class_digest: if that loader has numbered the classes in the order of their names, the digest of these names.
    """

    def __init__(self, folder: Path, examples: Iterable[Example], decoded: DecodeCache | None = None) -> None:
        self.folder, self._cache = folder, decoded or DecodeCache()
        all_examples = list(examples)
        self.train: Sequence[Example] = [example for example in all_examples if not example.held_out]
        self.test: Sequence[Example] = [example for example in all_examples if example.held_out]
        self.added: frozenset[str] = frozenset()
        self.unreadable: set[str] = set()
        self.other_classes = 0
        self.only_chooses = False
        self.changed_round = 0
        self.captions: CaptionTable | None = None
        self.rows: Mapping[str, LoadedRow] = {}
        self.is_divided = False
        self.class_digest = ""
        self._has_run_labels = False

    def keep_classes(self, classes: Collection[str]) -> None:
        """Remove the examples of all other classes, and count them.

        The label `7` is the class `00007`. A class that was renamed on the board's page gets the run's name for it.
        """
        before = len(self.train) + len(self.test)
        names = list(classes) if self._has_run_labels else apply_renames(self.folder, list(classes))
        by_name = dict(zip(names, classes, strict=True))
        self._has_run_labels = True
        match_class = create_class_matcher(frozenset(by_name))
        self.train, self.test = (
            [one._replace(label=by_name[name]) for one in examples if (name := match_class(one.label)) in by_name]
            for examples in (self.train, self.test)
        )
        self.other_classes += before - len(self.train) - len(self.test)

    def read(self, examples: Iterable[Example], decode: Decode) -> list[tuple[Example, Array]]:
        """Read examples with `decode`. Those that cannot be read are left out."""
        results, examples = [], list(examples)
        contents = self._cache.read_all([self.folder / example.path for example in examples], decode)
        for example, content in zip(examples, contents, strict=True):
            if content is None:
                self.unreadable.add(example.path)
            else:
                results.append((example, content))
        return results


class _SlabArray(NamedTuple):
    """An array outside of the C library's heap.

    Small blocks that stay in the heap split the gaps that training steps leave there, so later steps cannot use them. A
    cached array of 3 KiB then costs 160 KiB (measured). Even the shape of a numpy array is such a block.
    """

    slab: mmap.mmap
    offset: int
    nbytes: int
    shape: tuple[int, ...]
    dtype: np.dtype[Any]

    def array(self) -> Array:
        """The array, without a copy."""
        return np.ndarray(self.shape, self.dtype, self.slab, self.offset)


class _MissingFile(NamedTuple):
    """A file that no cache has: its version from before it is decoded, and its place on the disk."""

    path: Path
    version: tuple[int, ...]
    entry: CacheEntry | None


class DecodeCache:
    """A cache of decoded files: as many as fit in memory, and others on the disk. A changed file is read again.

    Args:
        limit_bytes: most memory for the cache.
    """

    def __init__(self, limit_bytes: int = CACHE_BYTES) -> None:
        self._limit_bytes, self._bytes = limit_bytes, 0
        self._disk = DiskCache.from_environment()
        self._decode: Decode | None = None
        self._entries: dict[Path, tuple[tuple[int, ...], _SlabArray | None]] = {}
        self._slab: mmap.mmap | None = None
        self._used_bytes = 0

    def read(self, path: Path, decode: Decode) -> Array | None:
        """Read a file with `decode`. Returns None if it cannot be read; the worker's log has the reason."""
        return self.read_all([path], decode)[0]

    def read_all(self, paths: Sequence[Path], decode: Decode) -> list[Array | None]:
        """`read` for some files. A `BatchDecode` gets those that are not cached in batches."""
        if decode != self._decode:
            self._bytes, self._entries = 0, {}
        self._decode, key = decode, getattr(decode, "cache_key", "")
        found: dict[Path, Array | None] = {}
        missing = []
        for path in dict.fromkeys(paths):
            version = read_file_version(path)
            if path in self._entries and self._entries[path][0] == version:
                packed = self._entries[path][1]
                found[path] = packed.array() if packed else None
                continue
            entry = self._disk.locate(path, key) if key else None
            if entry and (content := self._disk.load(entry)) is not None:
                found[path] = self._keep(path, version, content)
            else:
                missing.append(_MissingFile(path, version, entry))
        size = decode.batch_size if isinstance(decode, BatchDecode) else 1
        for batch in (missing[start : start + size] for start in range(0, len(missing), size)):
            decoded = _decode_batch(self._disk, [file.path for file in batch], decode)
            for path, version, entry in batch:
                if entry and path in decoded:
                    self._disk.store(entry, decoded[path])
                found[path] = self._keep(path, version, decoded.get(path))
        return [found[path] for path in paths]

    def forget_others(self, folder: Path, paths: Collection[Path]) -> None:
        """Remove all other files of a folder from the cache, such as deleted ones."""
        self._disk.sweep()
        stale = [path for path in self._entries if path not in paths and path.is_relative_to(folder)]
        for path in stale:
            content = self._entries.pop(path)[1]
            self._bytes -= 0 if content is None else content.nbytes

    def _keep(self, path: Path, version: tuple[int, ...], content: Array | None) -> Array | None:
        packed = self._store(path, version, content)
        return packed.array() if packed else content

    def _store(self, path: Path, version: tuple[int, ...], content: Array | None) -> _SlabArray | None:
        size_bytes = 0 if content is None else content.nbytes
        earlier = self._entries.pop(path, None)
        self._bytes -= earlier[1].nbytes if earlier and earlier[1] is not None else 0
        if self._bytes + size_bytes > self._limit_bytes:
            return None
        if content is not None and (not isinstance(content, np.ndarray) or content.dtype.hasobject):
            return None  # it is more than its bytes
        packed = None if content is None else self._pack(content)
        self._entries[path] = version, packed
        self._bytes += size_bytes
        return packed

    def _pack(self, content: Array) -> _SlabArray:
        """Copy an array into the newest slab. A slab is freed with its last array."""
        if self._slab is None or self._used_bytes + content.nbytes > len(self._slab):
            self._slab, self._used_bytes = mmap.mmap(-1, max(_SLAB_BYTES, content.nbytes), mmap.MAP_PRIVATE), 0
        packed = _SlabArray(self._slab, self._used_bytes, content.nbytes, content.shape, content.dtype)
        packed.array()[...] = content
        self._used_bytes += content.nbytes + -content.nbytes % _ALIGNMENT_BYTES
        return packed


def _decode_batch(cache: DiskCache, paths: Sequence[Path], decode: Decode) -> dict[Path, Array]:
    """The content of the files that can be read."""
    decoded = {}
    for path in paths:
        try:
            if isinstance(decode, BatchDecode):
                decoded[path] = read_feature_input(cache, path, decode.decode)
            else:
                decoded[path] = decode_file(cache, path, decode)
        except (DataError, OSError) as error:
            _LOG.warning("%s is left out: %s", path, describe_read_error(path, error))
    if decoded and isinstance(decode, BatchDecode):
        return dict(zip(decoded, decode.compute(np.stack(list(decoded.values()))), strict=True))
    return decoded


def describe_read_error(path: Path, error: Exception) -> str:
    """The reason why a file cannot be read, without the name of the file."""
    text = (error.strerror or str(error)) if isinstance(error, OSError) else str(error)
    return text.removeprefix(f"{path}: ").removeprefix(f"{path.name}: ").replace(f" {str(path)!r}", "")


def iter_examples(own: OwnData, examples: Iterable[Example], read: Decode) -> Iterator[tuple[Example, Array]]:
    """Read examples one by one. Those that cannot be read are left out."""
    for example in examples:
        yield from own.read([example], read)


def iter_held_out(own: OwnData, read: Decode, limit: int) -> Iterator[tuple[Example, Array]]:
    """At most `limit` of the examples that are held out. The choice hardly changes when other examples come and go."""
    return islice(iter_examples(own, shuffle_held_out(own), read), limit)


def shuffle_held_out(own: OwnData) -> list[Example]:
    """The examples that are held out, in the order of `iter_held_out`."""
    return sorted(own.test, key=lambda example: hashlib.sha256(example.unit.encode()).digest())
