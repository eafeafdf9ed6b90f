"""The examples of a task: patches of images that all machines have, or of a worker's own photos."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cached_property
from itertools import islice
from typing import Protocol

import numpy as np
import torch
from torch import Tensor

from workloads.data.private.examples import iter_examples, iter_held_out
from workloads.data.private.photos import PhotoReader
from workloads.own_data import OwnData
from workloads.settings import data_folder, require
from workloads.super_resolution.losses import DistillationTargets
from workloads.super_resolution.networks.denoiser import Teacher
from workloads.super_resolution.pairs import EvaluationPair, PairMaker
from workloads.super_resolution.photos import images
from workloads.super_resolution.photos.images import Image, Split
from workloads.super_resolution.photos.patches import build_pyramid, random_crops, random_resized_crop
from workloads.super_resolution.quality import MIN_TEST_SIDE, check_test_image
from workloads.super_resolution.settings import Settings

# Each stream of random numbers has a number of its own after the seed, so that no two streams are the same.
_PATCHES, _DEGRADED, _NOISE, _DEAL, _ORDER = 411, 412, 413, 414, 422
_LEVELS = 3
_LEAF_SIZE, _TEST_LEAVES, _FIRST_TEST_LEAF = 160, 4, 10_000
_OWN = 416
_LEAST_SPREAD = 1.0
"""Least spread of a test image in grey levels. An image of one colour is enlarged without error and has no PSNR."""


class Examples(Protocol):
    """The examples of a task."""

    def sizes(self, partitions: int) -> list[int]:
        """Number of patches in each partition."""

    def batches(
        self, partition: int, partitions: int, round_number: int, epoch: int, teacher: Teacher
    ) -> Iterator[tuple[DistillationTargets, Tensor]]:
        """One pass over a partition: patches with the teacher's results, and the y that the student gets."""

    @property
    def test(self) -> tuple[EvaluationPair, ...]:
        """The test images."""


class Source:
    """The examples from images that all machines have; satisfies `Examples`.

    Args:
        settings: settings of the task.
        seed: seed of patches, degradation and noise.
    """

    def __init__(self, settings: Settings, seed: int) -> None:
        self._settings, self._seed, self._maker = settings, seed, PairMaker(settings, seed)
        self._parts: dict[tuple[int, int], tuple[DistillationTargets, Tensor]] = {}

    def sizes(self, partitions: int) -> list[int]:
        """See `Examples`.

        Raises:
            ConfigError: if there are fewer images, or patches, than partitions.
        """
        return [len(part) for part in self._dealt(partitions)]

    def batches(
        self, partition: int, partitions: int, round_number: int, epoch: int, teacher: Teacher
    ) -> Iterator[tuple[DistillationTargets, Tensor]]:
        """See `Examples`."""
        part, y = self.part(partition, partitions, teacher)
        rng = np.random.default_rng([self._seed, _ORDER, partition, round_number, epoch])
        for chosen in torch.from_numpy(rng.permutation(len(part.y))).split(self._settings.batch_size):
            yield part.select(chosen), y[chosen]

    def part(self, partition: int, partitions: int, teacher: Teacher) -> tuple[DistillationTargets, Tensor]:
        """All examples of a partition, and the y that the student gets. They are made once and kept."""
        key = partition, partitions
        if key not in self._parts:
            self._parts[key] = self._made(*key, teacher)
        return self._parts[key]

    @cached_property
    def test(self) -> tuple[EvaluationPair, ...]:
        """See `Examples`."""
        found = enumerate(self._images("test"))
        return tuple(
            self._maker.make_test_pair(number, name, check_test_image(name, image)) for number, (name, image) in found
        )

    def _images(self, split: Split) -> Iterator[tuple[str, Image]]:
        s = self._settings
        folder = data_folder(s.folder, s.data, used=s.data == "folder")
        if s.data == "photos":
            yield from images.iter_package_photos(split)
        elif s.data == "folder":
            yield from images.iter_folder(folder / split)
        else:
            first, count = (0, s.images) if split == "train" else (_FIRST_TEST_LEAF, _TEST_LEAVES)
            for number in range(count):
                yield f"leaves {number}", images.generate_leaves(self._seed, first + number, _LEAF_SIZE)

    @cached_property
    def _train(self) -> list[Image]:
        size = self._maker.size
        found = [image for _, image in self._images("train") if min(image.shape[:2]) >= size]
        require(bool(found), f"expected training images of at least {size}x{size} pixels, got none")
        return found

    def _dealt(self, partitions: int) -> list[np.ndarray[tuple[int], np.dtype[np.int64]]]:
        """For each partition, the numbers of its patches. Those of image i begin at i times `patches`."""
        each, count = self._settings.patches, len(self._train)
        rng = np.random.default_rng([self._seed, _DEAL])
        if self._settings.partition == "iid":
            require(
                1 <= partitions <= each * count,
                f"expected from 1 to {each * count} workers, because each needs a patch, got {partitions}",
            )
            return [np.sort(part) for part in np.array_split(rng.permutation(each * count), partitions)]
        require(
            1 <= partitions <= count,
            f"expected from 1 to {count} workers, because each needs an image, got {partitions}",
        )
        owned = [np.sort(part) for part in np.array_split(rng.permutation(count), partitions)]
        return [(part[:, None] * each + np.arange(each)).ravel() for part in owned]

    def _made(self, partition: int, partitions: int, teacher: Teacher) -> tuple[DistillationTargets, Tensor]:
        each, size = self._settings.patches, self._maker.size
        numbers = self._dealt(partitions)[partition]
        owned = []
        for image in np.unique(numbers // each):
            rng = np.random.default_rng([self._seed, _PATCHES, int(image)])
            levels = build_pyramid(self._train[image], rng, _LEVELS, size)
            owned.append(random_crops(levels, each, size, rng)[numbers[numbers // each == image] % each])
        rng = np.random.default_rng([self._seed, _DEGRADED, partition, partitions])
        noise_seed = int(np.random.SeedSequence([self._seed, _NOISE, partition, partitions]).generate_state(1)[0])
        return self._maker.make_training_pairs(np.concatenate(owned), partition, rng, noise_seed, teacher)


class OwnPhotos:
    """The examples of a task on a worker's own photos; satisfies `Examples`.

    Args:
        settings: settings of the task.
        seed: seed of patches, degradation and noise.
        own: the photos.
    """

    def __init__(self, settings: Settings, seed: int, own: OwnData) -> None:
        self._settings, self._seed, self._own, self._maker = settings, seed, own, PairMaker(settings, seed)
        self._read = PhotoReader(max(self._maker.size, MIN_TEST_SIDE))

    def sizes(self, partitions: int) -> list[int]:
        """See `Examples`. Each partition has all photos."""
        return [len(self._own.train) * self._settings.own_patches] * partitions

    def batches(
        self, partition: int, partitions: int, round_number: int, epoch: int, teacher: Teacher
    ) -> Iterator[tuple[DistillationTargets, Tensor]]:
        """See `Examples`. Each pass has other patches. A batch has patches of several photos."""
        rng = np.random.default_rng([self._seed, _OWN, partition, round_number, epoch])
        patches = self._patches(rng)
        while drawn := list(islice(patches, self._settings.batch_size)):
            yield self._maker.make_training_pairs(np.stack(drawn), partition, rng, int(rng.integers(2**32)), teacher)

    @cached_property
    def test(self) -> tuple[EvaluationPair, ...]:
        """See `Examples`. Photos that are held out, at most `test_images` of them."""
        found = enumerate(iter_held_out(self._own, self._read, self._settings.test_images))
        tested = (self._maker.make_test_pair(number, example.unit, photo) for number, (example, photo) in found)
        return tuple(image for image in tested if image.original.std(axis=(0, 1)).max() >= _LEAST_SPREAD)

    def _patches(self, rng: np.random.Generator) -> Iterator[Image]:
        order = [self._own.train[number] for number in rng.permutation(len(self._own.train))]
        for _, photo in iter_examples(self._own, order, self._read):
            for _ in range(self._settings.own_patches):
                yield random_resized_crop(photo, self._maker.size, rng)
