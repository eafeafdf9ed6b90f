"""Data sets of the features that a frozen network computes from the examples of another data set."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Sequence
from itertools import islice
from typing import cast

import numpy as np

from neuro_engine.trace import Trace
from neurofed.errors import DataError
from workloads.data.dataset import Dataset, FileDataset, Labelled
from workloads.data.private.cached_reading import read_feature_input
from workloads.data.private.disk_cache import DiskCache
from workloads.data.private.examples import Array, BatchDecode
from workloads.pretrained.progress import FeatureCounter
from workloads.pretrained.stored_counts import read_counts


class FeatureDataset(Dataset[Labelled]):
    """Computes the features of an example when it is first read. Those of files are cached in memory and on the disk.

    Args:
        source: the examples, which are never varied.
        extract: computes features (B, ...) from stacked examples. An example must get the same bits in any batch.
        key: names everything that `extract` depends on, such as the digest of its weights.
        batch_size: most examples that `extract` gets at once.
    """

    def __init__(self, source: Dataset[Labelled], extract: Callable[[Array], Array], key: str, batch_size: int) -> None:
        self.labels, self.groups, self.independent = source.labels, source.groups, source.independent
        self.video_files = source.video_files
        self._source, self._extract, self._batch_size = source, extract, batch_size
        self._in_memory: dict[int, Labelled] = {}
        self._files: FileDataset | None = None
        if isinstance(source, FileDataset):
            self._files = source.with_decode(BatchDecode(source.decode, key, self._compute, batch_size))
        self._counter = FeatureCounter(len(self))

    def read(self, indices: Sequence[int], variation: int = 0) -> list[Labelled]:
        if self._files is not None:
            return self._files.read(indices)
        missing = [index for index in indices if index not in self._in_memory]
        for start in range(0, len(missing), self._batch_size):
            batch = missing[start : start + self._batch_size]
            arrays, labels = zip(*self._source.read(batch), strict=True)
            self._in_memory.update(zip(batch, zip(self._compute(np.stack(arrays)), labels, strict=True), strict=True))
        return [self._in_memory[index] for index in indices]

    def read_source_batch(self, indices: Sequence[int]) -> list[Array]:
        """A batch for `extract`: the first of these examples that can be read."""
        if not isinstance(self._source, FileDataset):
            return [array for array, _ in self._source.read(indices[: self._batch_size])]
        arrays: list[Array] = []
        cache = DiskCache.from_environment()
        for index in indices:
            with contextlib.suppress(DataError, OSError):
                arrays.append(read_feature_input(cache, self._source.find_path(index), self._source.decode))
            if len(arrays) == self._batch_size:
                break
        return arrays

    def read_counts(self, index: int, trace: Callable[[Callable[[], object], int], Trace]) -> Trace | None:
        """The counts of `FrozenBackbone.trace` for one file, whose reader has a key. None if it cannot be read."""
        assert self._files is not None
        read = self._files.decode
        assert isinstance(read, BatchDecode)

        def count(array: Array) -> Trace:
            return trace(lambda: self._extract(array[None]), 1)

        return read_counts(self._files.find_path(index), read.cache_key, read.decode, count)

    def trace_first_batch(
        self, indices: Sequence[int], trace: Callable[[Callable[[], object], int], Trace]
    ) -> Trace | None:
        """The counts of `FrozenBackbone.trace` for `read_source_batch`. Those of files are cached. None without any."""
        readable = list(islice((index for index in indices if self.read([index])), self._batch_size))

        def count(*_first: Array) -> Trace:
            arrays = np.stack(self.read_source_batch(readable))
            return trace(lambda: self._extract(arrays), len(arrays))

        if not (readable and self._files):
            return count() if readable else None
        first, *others = map(self._files.find_path, readable)
        read, cache = cast(BatchDecode, self._files.decode), DiskCache.from_environment()
        key = " ".join([read.cache_key, *(cache.locate(path, "").name for path in others)])
        return read_counts(first, key, read.decode, count)

    def _compute(self, arrays: Array) -> Array:
        with self._counter.count(len(arrays)):
            return self._extract(arrays)
