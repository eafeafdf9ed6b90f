"""The one interface of generated, shared and local data."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Generic, TypeAlias, TypeVar

import numpy as np
from numpy.typing import NDArray

from workloads.data.private.examples import Array, Decode, OwnData
from workloads.data.private.held_out import Example

E = TypeVar("E")
Indices: TypeAlias = NDArray[np.int64]
Labelled: TypeAlias = tuple[Array, int]
"""An example for a classifier: its values, and the index of its class."""


class Dataset(ABC, Generic[E]):
    """Examples of the type `E`, which are read when they are needed."""

    labels: Indices
    """The class of each example. Non-IID partitions divide the examples by it."""
    groups: Sequence[str] | None = None
    """The camera, scene or session of each example, for the partition `group`. None if there are no groups."""
    independent: bool = False
    """Whether the examples of a group are independent. Otherwise the interval of an accuracy is over the groups."""
    video_files: Sequence[Path] = ()
    """The files of a published data set of videos, whose lengths decide the windows of a timeline."""

    def __len__(self) -> int:
        return len(self.labels)

    def sum_digests(self) -> int:
        """The sum of a digest of each example and its label, which their order does not change; 0 if not known."""
        return 0

    @abstractmethod
    def read(self, indices: Sequence[int], variation: int = 0) -> Sequence[E]:
        """Read some examples, in this order. Those that cannot be read are left out.

        Args:
            indices: the examples.
            variation: 0 gives the examples as they are. For each other number, a data set may give the same examples
                with another position, speed or noise. The same number always gives the same values.
        """


class ArrayDataset(Dataset[Labelled]):
    """Labelled examples in memory: `arrays` (N, ...) and `labels` (N,)."""

    def __init__(self, arrays: Array, labels: Array) -> None:
        self.arrays, self.labels = arrays, np.asarray(labels, np.int64)

    def read(self, indices: Sequence[int], variation: int = 0) -> list[Labelled]:
        return [(self.arrays[index], int(self.labels[index])) for index in indices]


class FileDataset(Dataset[Labelled]):
    """Labelled examples in a folder, one in each file.

    Args:
        own: reads the files, and caches what `decode` returns.
        examples: the files to use. Their labels must be in `classes`.
        classes: names of the classes, in the order of their indices.
        decode: reads one file.
    """

    def __init__(self, own: OwnData, examples: Sequence[Example], classes: Sequence[str], decode: Decode) -> None:
        self._own, self._examples, self.decode = own, examples, decode
        self._indices = {name: index for index, name in enumerate(classes)}
        self.labels = np.array([self._indices[example.label] for example in examples], np.int64)
        self.groups = [example.group for example in examples]

    def read(self, indices: Sequence[int], variation: int = 0) -> list[Labelled]:
        decoded = self._own.read([self._examples[index] for index in indices], self.decode)
        return [(array, self._indices[example.label]) for example, array in decoded]

    def with_decode(self, decode: Decode) -> FileDataset:
        """The same examples, read with another function."""
        return FileDataset(self._own, self._examples, tuple(self._indices), decode)

    def find_path(self, index: int) -> Path:
        """The file of an example."""
        return self._own.folder / self._examples[index].path


@dataclass(frozen=True)
class Splits(Generic[E]):
    """The data of a task.

    Attributes:
        train: examples for training.
        test: examples for evaluation.
        classes: names of the classes, in the order of their indices. Empty if there are no classes.
        partitioned: whether all workers have the same training set, and each trains on its partition. Otherwise each
            has its own, and trains on all of it.
    """

    train: Dataset[E]
    test: Dataset[E]
    classes: tuple[str, ...] = ()
    partitioned: bool = True

    def identify(self) -> str:
        """A text that tells these examples from others. Another division into the two sets does not change it."""
        digest = (self.train.sum_digests() + self.test.sum_digests()) % (1 << 32)
        return f"{len(self.train) + len(self.test)} examples" + (f" with the digest {digest:08x}" if digest else "")


def file_splits(
    own: OwnData | None, classes: tuple[str, ...], decode: Decode, *, partitioned: bool = False
) -> Splits[Labelled]:
    """The examples of a folder, without those of other classes. Without a folder there are only the classes.

    A file is skipped if `decode` raises `DataError`. Results are cached in memory, and also on the disk if `decode` has
    a string attribute `cache_key` that identifies its settings.
    """
    own = own or OwnData(Path(), ())
    own.keep_classes(classes)
    train, test = (FileDataset(own, examples, classes, decode) for examples in (own.train, own.test))
    return Splits(train, test, classes, partitioned)
