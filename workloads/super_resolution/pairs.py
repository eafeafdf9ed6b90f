"""Makes examples for training (patches, their low resolution and the teacher's results) and images for tests."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np
from torch import Tensor

from workloads.super_resolution.losses import DistillationTargets
from workloads.super_resolution.networks.denoiser import Teacher
from workloads.super_resolution.networks.latent import BLOCK, to_latent
from workloads.super_resolution.networks.upsampling import UPSAMPLERS, upsample_to_latent
from workloads.super_resolution.photos.degradation import MILD, REAL_ESRGAN, draw_worker_pipeline
from workloads.super_resolution.photos.images import Image
from workloads.super_resolution.photos.patches import downsample_bicubic
from workloads.super_resolution.settings import Settings
from workloads.super_resolution.training.distillation import make_targets

_TEST_STREAM = 415


@dataclass(frozen=True, slots=True)
class EvaluationPair:
    """An original with its low-resolution version, both (H, W, 3)."""

    name: str
    original: Image
    low: Image


class PairMaker:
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

    def make_training_pairs(
        self, patches: Image, worker: int, rng: np.random.Generator, noise_seed: int, teacher: Teacher
    ) -> tuple[DistillationTargets, Tensor]:
        """The teacher's results for patches (N, S, S, 3), and the y that the student gets.

        Args:
            patches: the originals.
            worker: number of the worker that has them.
            rng: random generator for the degradation.
            noise_seed: seed of x_T.
            teacher: the frozen teacher.
        """
        kind = self._settings.upsampler
        low_images = [self._degrade(patch, rng, worker) for patch in patches]
        y = upsample_to_latent(low_images)  # the teacher was trained with bicubic images only
        student_y = y if kind == "bicubic" else upsample_to_latent(low_images, UPSAMPLERS[kind])
        return make_targets(teacher, to_latent(patches), y, noise_seed), student_y

    def make_test_pair(self, index: int, name: str, image: Image) -> EvaluationPair:
        """The middle of a test image, in the size of the settings, with its low-resolution version."""
        height, width = (min(side, self._settings.test_size) // BLOCK * BLOCK for side in image.shape[:2])
        top, left = (image.shape[0] - height) // 2, (image.shape[1] - width) // 2
        original = np.ascontiguousarray(image[top : top + height, left : left + width])
        rng = np.random.default_rng([self._seed, _TEST_STREAM, index])
        return EvaluationPair(name, original, self._degrade(original, rng, None))

    def _degrade(self, image: Image, rng: np.random.Generator, worker: int | None) -> Image:
        """Degrade an image. Test images belong to no worker and get the milder degradation."""
        kind = self._settings.degradation
        if kind == "clean":
            return downsample_bicubic(image)
        if worker is None:
            return MILD(image, rng)
        return REAL_ESRGAN(image, rng) if kind == "mixed" else draw_worker_pipeline(worker, self._seed)(image, rng)
