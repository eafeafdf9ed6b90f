"""Patches of a worker's own photos. They are cut, and enlarged by the teacher, when they are needed."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cached_property
from itertools import islice

import numpy as np
from torch import Tensor

from workloads.own_data import OwnData
from workloads.own_data.examples import held_out, one_by_one
from workloads.own_data.photos import Photo
from workloads.super_resolution.losses import Example
from workloads.super_resolution.making import Maker, TestedImage
from workloads.super_resolution.networks.denoiser import Teacher
from workloads.super_resolution.photos.images import Image
from workloads.super_resolution.photos.patches import cut
from workloads.super_resolution.quality import SMALLEST
from workloads.super_resolution.settings import Settings

_OWN = 416
_LEAST_SPREAD = 1.0
"""Least spread of a test image in grey levels. An image of one colour is enlarged without error and has no PSNR."""


class OwnPhotos:
    """The examples of a task on a worker's own photos; satisfies `sources.Examples`.

    Args:
        settings: settings of the task.
        seed: seed of patches, degradation and noise.
        own: the photos.
    """

    def __init__(self, settings: Settings, seed: int, own: OwnData) -> None:
        self._settings, self._seed, self._own, self._maker = settings, seed, own, Maker(settings, seed)
        self._read = Photo(max(self._maker.size, SMALLEST))

    def sizes(self, partitions: int) -> list[int]:
        """See `Examples`. Each partition has all photos."""
        return [len(self._own.train) * self._settings.own_patches] * partitions

    def batches(
        self, partition: int, partitions: int, round_number: int, epoch: int, teacher: Teacher
    ) -> Iterator[tuple[Example, Tensor]]:
        """See `Examples`. Each pass has other patches. A batch has patches of several photos."""
        rng = np.random.default_rng([self._seed, _OWN, partition, round_number, epoch])
        patches = self._patches(rng)
        while drawn := list(islice(patches, self._settings.batch_size)):
            yield self._maker.taught(np.stack(drawn), partition, rng, int(rng.integers(2**32)), teacher)

    @cached_property
    def test(self) -> tuple[TestedImage, ...]:
        """See `Examples`. Photos that are held out, at most `test_images` of them."""
        found = enumerate(held_out(self._own, self._read, self._settings.test_images))
        tested = (self._maker.tested(number, example.unit, photo) for number, (example, photo) in found)
        return tuple(image for image in tested if image.original.std(axis=(0, 1)).max() >= _LEAST_SPREAD)

    def _patches(self, rng: np.random.Generator) -> Iterator[Image]:
        order = [self._own.train[number] for number in rng.permutation(len(self._own.train))]
        for _, photo in one_by_one(self._own, order, self._read):
            for _ in range(self._settings.own_patches):
                yield cut(photo, self._maker.size, rng)
