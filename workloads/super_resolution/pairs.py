"""Makes examples for training (patches, their low resolution and the teacher's results) and images for tests."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np
from torch import Tensor

from workloads.super_resolution.losses import Example
from workloads.super_resolution.networks.denoiser import Teacher
from workloads.super_resolution.networks.latent import BLOCK, to_latent
from workloads.super_resolution.networks.upsampling import UPSAMPLERS, upsampled
from workloads.super_resolution.photos.degradation import MILD, REAL_ESRGAN, of_worker
from workloads.super_resolution.photos.images import Image
from workloads.super_resolution.photos.patches import clean
from workloads.super_resolution.settings import Settings
from workloads.super_resolution.training.distillation import examples

_TESTED = 415


@dataclass(frozen=True, slots=True)
class TestedImage:
    """An original with its low-resolution version, both (H, W, 3)."""

    name: str
    original: Image
    low: Image


class Maker:
    """Makes the examples of a task.

    Args:
        settings: settings of the task.
        seed: seed of the task.

    Attributes:
        size: rows and columns of a patch.
    """

    def __init__(self, settings: Settings, seed: int) -> None:
        self._settings, self._seed = settings, seed
        self.size = settings.size - settings.size % (2 * BLOCK)

    def taught(
        self, patches: Image, worker: int, rng: np.random.Generator, noise_seed: int, teacher: Teacher
    ) -> tuple[Example, Tensor]:
        """The teacher's results for patches (N, S, S, 3), and the y that the student gets.

        Args:
            patches: the originals.
            worker: number of the worker that has them.
            rng: random generator for the degradation.
            noise_seed: seed of x_T.
            teacher: the frozen teacher.
        """
        kind = self._settings.upsampler
        lows = [self._degraded(patch, rng, worker) for patch in patches]
        y = upsampled(lows)  # the teacher was trained with bicubic images only
        of_student = y if kind == "bicubic" else upsampled(lows, UPSAMPLERS[kind])
        return examples(teacher, to_latent(patches), y, noise_seed), of_student

    def tested(self, number: int, name: str, image: Image) -> TestedImage:
        """The middle of a test image, in the size of the settings, with its low-resolution version."""
        height, width = (min(side, self._settings.test_size) // BLOCK * BLOCK for side in image.shape[:2])
        top, left = (image.shape[0] - height) // 2, (image.shape[1] - width) // 2
        original = np.ascontiguousarray(image[top : top + height, left : left + width])
        rng = np.random.default_rng([self._seed, _TESTED, number])
        return TestedImage(name, original, self._degraded(original, rng, None))

    def _degraded(self, image: Image, rng: np.random.Generator, worker: int | None) -> Image:
        """Degrade an image. Test images belong to no worker and get the milder degradation."""
        kind = self._settings.degradation
        if kind == "clean":
            return clean(image)
        if worker is None:
            return MILD(image, rng)
        return REAL_ESRGAN(image, rng) if kind == "mixed" else of_worker(worker, self._seed)(image, rng)
