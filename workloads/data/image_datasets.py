"""Labelled images, in memory or in files."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple, Protocol

import numpy as np
from numpy.typing import NDArray

from workloads.data.private.examples import OwnData
from workloads.data.private.listing import Example
from workloads.data.transforms import CenterCrop, Pixels

Indices = NDArray[np.int64]


class Images(Protocol):
    """Labelled images that are read when they are needed."""

    @property
    def labels(self) -> Indices:
        """The class of each image."""

    def read(self, indices: Indices) -> tuple[Pixels, Indices]:
        """Read the images with these indices, and their classes. Images that cannot be read are left out."""


class ArrayDataset(NamedTuple):
    """Images in memory; satisfies `Images`."""

    pixels: Pixels
    labels: Indices

    def read(self, indices: Indices) -> tuple[Pixels, Indices]:
        """See `Images`."""
        return self.pixels[indices], self.labels[indices]


class ImageFolder:
    """Images in files; satisfies `Images`.

    Args:
        own: reads the files.
        examples: the images to use. Their labels must be in `classes`.
        classes: names of the classes, in the order of their numbers.
        size: rows and columns, S.
    """

    def __init__(self, own: OwnData, examples: Sequence[Example], classes: Sequence[str], size: int) -> None:
        self._own, self._examples, self._square = own, examples, CenterCrop(size)
        self._numbers = {name: number for number, name in enumerate(classes)}
        self.labels: Indices = np.array([self._numbers[example.label] for example in examples], np.int64)

    def read(self, indices: Indices) -> tuple[Pixels, Indices]:
        """See `Images`."""
        found = self._own.read([self._examples[index] for index in indices], self._square)
        size = self._square.size
        pixels = np.stack([image for _, image in found]) if found else np.zeros((0, size, size, 3), np.uint8)
        return pixels, np.array([self._numbers[example.label] for example, _ in found], np.int64)
