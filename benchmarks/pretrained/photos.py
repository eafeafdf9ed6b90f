"""The sets of photos, and their division among the workers. All contestants get the same division."""

from __future__ import annotations

import functools
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import numpy as np
import torch
from support.datasets import split_with_links, unpack_photos
from torch import Tensor

from workloads.own_data import Layout, list_examples
from workloads.readers.squares import SquareReader

WORKERS = 5
PARTITIONS = {
    "IID": (),
    "Dirichlet 0.1": ("--partition", "dirichlet", "--alpha", "0.1"),
    "two classes a worker": ("--partition", "classes", "--classes-per-worker", "2"),
}
"""The options of `neurofed data split`, by the name of a partition."""


class Photos(NamedTuple):
    """Image files and the indices of their classes."""

    files: list[Path]
    labels: Tensor

    def read(self, reader: SquareReader) -> Tensor:
        """Pixels (N, 3, S, S) as bytes, with the channels last in memory."""
        return torch.from_numpy(np.stack([_decode(reader, file) for file in self.files])).movedim(3, 1)


@functools.cache
def _decode(reader: SquareReader, file: Path) -> np.ndarray:
    return reader(file)


@dataclass(frozen=True, slots=True)
class PhotoSet:
    """A folder `{train,test}/CLASS/FILE`."""

    folder: Path

    @classmethod
    def unpack(cls, name: str, work: Path) -> PhotoSet:
        """See `unpack_photos`."""
        return cls(unpack_photos(name, work))

    @property
    def name(self) -> str:
        """The name of the set."""
        return self.folder.name

    @property
    def classes(self) -> list[str]:
        """The names of the classes, in the order of their indices."""
        return sorted(path.name for path in (self.folder / "train").iterdir())

    def split(self, seed: int, partition: str = "IID") -> Path:
        """The workers' folders, as `neurofed data split` makes them."""
        parts = self.folder.with_name(f"{self.name}, {partition}, {seed}")
        return split_with_links(self.folder, parts, f"--workers={WORKERS}", f"--seed={seed}", *PARTITIONS[partition])

    def list_shares(self, seed: int, *, held_out: bool = False) -> list[Photos]:
        """The images that each worker trains on, or those that it holds out."""
        shares = []
        for worker in sorted(self.split(seed).glob("worker-*")):
            examples = [one for one in list_examples(worker, Layout(("images",))) if one.held_out == held_out]
            shares.append(self.label([(worker / one.path).readlink() for one in examples]))
        return shares

    def list_training(self, *, held_out: bool = False) -> Photos:
        """The images of all workers. A file's name decides whether it is held out, so the seed does not matter."""
        return self.label(sorted(file for share in self.list_shares(0, held_out=held_out) for file in share.files))

    def list_test(self) -> Photos:
        """The test images."""
        return self.label(sorted(self.folder.glob("test/*/*")))

    def label(self, files: list[Path]) -> Photos:
        """Files of this set with their classes."""
        classes = self.classes
        return Photos(files, torch.tensor([classes.index(file.parent.name) for file in files]))
