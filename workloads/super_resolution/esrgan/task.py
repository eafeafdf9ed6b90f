"""The task of the preset `perceptual`: fine-tunes all layers of the converted Real-ESRGAN for a sharp look."""

from __future__ import annotations

from typing import Any

import numpy.typing as npt

from neuro_engine.pure_loss import PureLoss
from neurofed import metrics
from workloads.super_resolution.esrgan.losses import measure_texture_db, perceptual_loss
from workloads.super_resolution.esrgan.source import open_backbone
from workloads.super_resolution.integer.model import IntegerUpscaler
from workloads.super_resolution.integer.task import IntegerSuperResolution
from workloads.super_resolution.photos.images import Image
from workloads.task import Loss, RoundContext


class PerceptualSuperResolution(IntegerSuperResolution):
    """Its models are compared by their texture score, because PSNR prefers blur."""

    main_score = metrics.TEXTURE

    def create_model(self) -> IntegerUpscaler:
        """The converted backbone, whose parameters are 0."""
        return open_backbone(self.settings)

    def create_loss(self, model: IntegerUpscaler, context: RoundContext) -> Loss:
        return PureLoss(perceptual_loss)

    def measure_main_score(self, image: npt.NDArray[Any], original: Image) -> float:
        return measure_texture_db(image, original)
