"""The examples of a task: patches of images that all machines have, or of a worker's own photos."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import islice

import numpy as np

from neurofed.errors import DataError
from workloads.data.dataset import Indices
from workloads.data.private.examples import shuffle_held_out
from workloads.data.private.pair_scenes import show_one_scene
from workloads.notices import warn_once
from workloads.own_data import Example, OwnData
from workloads.settings import data_folder, require
from workloads.super_resolution.photos import images
from workloads.super_resolution.photos.clips import PictureReader, choose_scored_picture, count_pictures
from workloads.super_resolution.photos.degradation import MILD, REAL_ESRGAN, degrade_mildly, draw_worker_pipeline
from workloads.super_resolution.photos.images import Image, Split
from workloads.super_resolution.photos.latent import BLOCK
from workloads.super_resolution.photos.pages import generate_page
from workloads.super_resolution.photos.pairs import (
    PAIR_READER,
    ImagePair,
    cut_pair_patch,
    draw_corner,
    fit_pair,
    pad_patch,
)
from workloads.super_resolution.photos.patches import (
    build_pyramid,
    downsample_bicubic,
    random_crops,
    random_resized_crop,
)
from workloads.super_resolution.photos.quality import MIN_TEST_SIDE, check_test_image
from workloads.super_resolution.settings import Settings
from workloads.task import RoundContext

# Each stream of random numbers has a number of its own after the seed, so that no two streams are the same.
_CROP_STREAM, _DEGRADATION_STREAM, _PARTITION_STREAM = 411, 412, 414
_TEST_STREAM, _PRIVATE_STREAM, _ORDER_STREAM = 415, 416, 422
_PYRAMID_LEVELS = 3
_LEAF_SIZE, _TEST_LEAVES, _FIRST_TEST_LEAF = 160, 4, 10_000
_PAGE_SIZE, _TEST_PAGES, _FIRST_TEST_PAGE = 192, 8, 10**9
_MIN_TEST_STD = 1.0
"""In grey levels. An image of one colour is enlarged without error and has no PSNR."""
_JPEG_SHARE = 0.25
"""Share of the training patches that `some-jpeg` degrades."""


@dataclass(frozen=True, slots=True)
class EvaluationPair:
    """An original with its low-resolution version, both (H, W, 3). The run made that one if it `is_simulated`."""

    name: str
    original: Image
    low: Image
    is_simulated: bool = False


class PatchSource(ABC):
    """The examples of a task. The seed decides the patches and their degradation."""

    def __init__(self, settings: Settings, seed: int) -> None:
        self._settings = settings
        self._seed = seed
        self._patch_side = _round_patch_side(settings)

    @abstractmethod
    def partition_sizes(self, partitions: int) -> list[int]:
        """Number of patches in each partition. Raises `ConfigError` if there are too few images or patches."""

    @abstractmethod
    def iter_patches(self, context: RoundContext, epoch: int) -> Iterator[ImagePair]:
        """The batches of one epoch of a partition."""

    @property
    @abstractmethod
    def test(self) -> tuple[EvaluationPair, ...]:
        """The test images."""

    def _cut_plain_patch(self, image: Image, rng: np.random.Generator) -> Image:
        """A random patch in the image's own scale and orientation. A smaller image is mirrored beyond its border."""
        side = self._patch_side
        top, left = draw_corner(image, side, rng)
        return pad_patch(image[top : top + side, left : left + side], side)

    def _make_test_pair(self, index: int, name: str, image: Image) -> EvaluationPair:
        """The middle of a test image, in the size of the settings, with its low-resolution version."""
        height, width = (min(side, self._settings.test_size) // BLOCK * BLOCK for side in image.shape[:2])
        top = (image.shape[0] - height) // 2
        left = (image.shape[1] - width) // 2
        original = np.ascontiguousarray(image[top : top + height, left : left + width])
        rng = np.random.default_rng([self._seed, _TEST_STREAM, index])
        return EvaluationPair(name, original, self._degrade(original, rng, None), is_simulated=True)

    def _degrade(self, image: Image, rng: np.random.Generator, worker: int | None) -> Image:
        """Degrade an image. Test images belong to no worker and get the milder degradation."""
        kind = self._settings.degradation
        if kind == "some-jpeg" and worker is not None and rng.random() < _JPEG_SHARE:
            return degrade_mildly(downsample_bicubic(image), rng)
        if kind in ("clean", "some-jpeg"):
            return downsample_bicubic(image)
        if worker is None:
            return MILD(image, rng)
        return REAL_ESRGAN(image, rng) if kind == "mixed" else draw_worker_pipeline(worker, self._seed)(image, rng)


class SharedPatches(PatchSource):
    """Patches of images that all machines have."""

    def partition_sizes(self, partitions: int) -> list[int]:
        return [len(indices) for indices in self._partition_indices(partitions)]

    def iter_patches(self, context: RoundContext, epoch: int) -> Iterator[ImagePair]:
        originals, lows = self.cut_partition(context.partition, context.partitions, context.round_number, epoch)
        for indices in self.draw_batches(context, epoch, len(lows)):
            yield ImagePair(originals[indices], lows[indices])

    def draw_batches(self, context: RoundContext, epoch: int, patches: int) -> Iterator[Indices]:
        """The indices of each batch of an epoch over so many patches."""
        order = context.rng(_ORDER_STREAM, epoch).permutation(patches)
        for start in range(0, patches, self._settings.batch_size):
            yield order[start : start + self._settings.batch_size]

    @cached_property
    def test(self) -> tuple[EvaluationPair, ...]:
        return tuple(
            self._make_test_pair(index, name, check_test_image(name, image))
            for index, (name, image) in enumerate(self._iter_images("test"))
        )

    def _iter_images(self, split: Split) -> Iterator[tuple[str, Image]]:
        s = self._settings
        folder = data_folder(s.folder, s.data, used=s.data == "folder")
        if s.data == "photos":
            yield from images.iter_package_photos(split)
        elif s.data == "folder":
            yield from images.iter_folder(folder / split)
        elif s.data == "text":
            first, count = (0, s.images) if split == "train" else (_FIRST_TEST_PAGE, _TEST_PAGES)
            for index in range(count):
                yield f"page {index}", generate_page(self._seed, first + index, _PAGE_SIZE)
        else:
            first, count = (0, s.images) if split == "train" else (_FIRST_TEST_LEAF, _TEST_LEAVES)
            for index in range(count):
                yield f"leaves {index}", images.generate_leaves(self._seed, first + index, _LEAF_SIZE)

    @cached_property
    def _train_images(self) -> list[Image]:
        size = _find_min_side(self._settings)
        usable = [image for _, image in self._iter_images("train") if min(image.shape[:2]) >= size]
        require(bool(usable), f"no training image has {size}x{size} pixels or more; set a smaller workload.size")
        return usable

    def _partition_indices(self, partitions: int) -> list[Indices]:
        """For each partition, the indices of its patches. Those of image i begin at i times `patches`."""
        per_image = self._settings.patches
        count = len(self._train_images)
        iid = self._settings.partition == "iid"
        units, unit = (per_image * count, "a patch") if iid else (count, "an image")
        require(
            1 <= partitions <= units, f"expected from 1 to {units} workers, because each needs {unit}, got {partitions}"
        )
        order = np.random.default_rng([self._seed, _PARTITION_STREAM]).permutation(units)
        parts = [np.sort(part) for part in np.array_split(order, partitions)]
        return parts if iid else [(part[:, None] * per_image + np.arange(per_image)).ravel() for part in parts]

    def cut_partition(self, partition: int, partitions: int, *draw: int) -> ImagePair:
        """All patches of a partition. The numbers `draw` choose other ones."""
        per_image = self._settings.patches
        size = self._patch_side
        image_indices, crop_indices = np.divmod(self._partition_indices(partitions)[partition], per_image)
        patches = []
        for image in np.unique(image_indices):
            rng = np.random.default_rng([self._seed, _CROP_STREAM, int(image), *draw])
            pixels = self._train_images[image]
            if self._settings.augment:
                crops = random_crops(build_pyramid(pixels, rng, _PYRAMID_LEVELS, size), per_image, size, rng)
            else:
                crops = np.stack([self._cut_plain_patch(pixels, rng) for _ in range(per_image)])
            patches.append(crops[crop_indices[image_indices == image]])
        rng = np.random.default_rng([self._seed, _DEGRADATION_STREAM, partition, partitions, *draw])
        originals = np.concatenate(patches)
        return ImagePair(originals, np.stack([self._degrade(patch, rng, partition) for patch in originals]))


def create_photo_reader(settings: Settings) -> PictureReader:
    """Reads a worker's own photos and clips. Each must be large enough for a patch, and for a test."""
    return PictureReader(max(_find_min_side(settings), MIN_TEST_SIDE))


def _find_min_side(settings: Settings) -> int:
    """Least number of rows and columns of a training image."""
    side = _round_patch_side(settings)
    return side if settings.augment else min(side, MIN_TEST_SIDE)


def _round_patch_side(settings: Settings) -> int:
    return settings.size - settings.size % (2 * BLOCK)


class PrivatePatches(PatchSource):
    """Patches of a worker's own photos, pairs or clips. They are cut when they are needed."""

    def __init__(self, settings: Settings, seed: int, own: OwnData) -> None:
        super().__init__(settings, seed)
        self._own = own
        self._reader = create_photo_reader(settings)

    def partition_sizes(self, partitions: int) -> list[int]:
        """Each partition has all photos."""
        pictures = sum(count_pictures(example.path) for example in self._own.train)
        return [pictures * self._settings.own_patches] * partitions

    def iter_patches(self, context: RoundContext, epoch: int) -> Iterator[ImagePair]:
        for pairs, _ in self.iter_seeded_patches(context, epoch):
            yield pairs

    @cached_property
    def test(self) -> tuple[EvaluationPair, ...]:
        """Photos that are held out, at most `test_images` of them. A clip gives one, because its frames are alike."""
        photos = islice(self._iter_photos(shuffle_held_out(self._own)), self._settings.test_images)
        pairs = []
        for index, (example, photo, low) in enumerate(photos):
            if low is None:
                pairs.append(self._make_test_pair(index, example.unit, choose_scored_picture(photo)))
                continue
            rows, columns = (min(side, self._settings.test_size // BLOCK) for side in low.shape[:2])
            middle = ImagePair(photo, low).crop((len(low) - rows) // 2, (low.shape[1] - columns) // 2, rows, columns)
            pairs.append(EvaluationPair(example.unit, middle.original.copy(), middle.low.copy()))
        return tuple(pair for pair in pairs if pair.original.std(axis=(0, 1)).max() >= _MIN_TEST_STD)

    def iter_seeded_patches(self, context: RoundContext, epoch: int) -> Iterator[tuple[ImagePair, int]]:
        """Batches, each with a seed for noise. Each epoch has other patches. A batch has patches of several photos."""
        rng = context.rng(_PRIVATE_STREAM, epoch)
        patches = self._cut_patches(rng)
        while batch := list(islice(patches, self._settings.batch_size)):
            noise_seed = int(rng.integers(2**32))
            lows = [self._degrade(patch, rng, context.partition) if low is None else low for patch, low in batch]
            yield ImagePair(np.stack([patch for patch, _ in batch]), np.stack(lows)), noise_seed

    def _cut_patches(self, rng: np.random.Generator) -> Iterator[tuple[Image, Image | None]]:
        order = [self._own.train[index] for index in rng.permutation(len(self._own.train))]
        for _, content, low in self._iter_photos(order):
            for photo in list(content.reshape(-1, *content.shape[-3:])) * self._settings.own_patches:
                if low is not None:
                    yield cut_pair_patch(ImagePair(photo, low), self._patch_side, rng, augment=self._settings.augment)
                elif self._settings.augment:
                    yield random_resized_crop(photo, self._patch_side, rng), None
                else:
                    yield self._cut_plain_patch(photo, rng), None
        if order and all(example.path in self._own.unreadable for example in order):
            raise DataError(f"no training image in {self._own.folder} can be used: `neurofed data check` says why")

    def _iter_photos(self, examples: Sequence[Example]) -> Iterator[tuple[Example, Image, Image | None]]:
        """Each readable photo, with the small image if it is of a pair. A clip gives a stack of frames."""
        for example in examples:
            if not example.partner:
                for _, photo in self._own.read([example], self._reader):
                    yield example, photo, None
            elif pair := self._read_pair(example):
                yield example, pair.original, pair.low

    def _read_pair(self, example: Example) -> ImagePair | None:
        found = [image for _, image in self._own.read([example, Example(example.partner)], PAIR_READER)]
        self._own.unreadable.discard(example.partner)  # a pair counts once
        if len(found) == 2:
            try:
                pair = fit_pair(*found)
            except DataError as error:
                warn_once(f"{self._own.folder / example.path} is left out: {error}")
            else:
                if show_one_scene(pair.low, pair.original):
                    return pair
                warn_once(f"{self._own.folder / example.path} is left out: {example.partner} shows another scene")
        self._own.unreadable.add(example.path)
        return None
