"""The task of the presets `fast` and `pretrained`: fine-tunes all layers of a network with integer spikes."""

from __future__ import annotations

import math
from collections.abc import Iterator
from dataclasses import replace
from functools import cached_property

import torch

from neuro_engine.pure_loss import PureLoss
from neurofed import metrics
from workloads.base import Batch
from workloads.progress import Progress, ignore_progress
from workloads.readers.images import read_image
from workloads.super_resolution.common.base_task import UpscalingTask
from workloads.super_resolution.common.inference import PixelEnlarger
from workloads.super_resolution.common.losses import luma_psnr_loss
from workloads.super_resolution.common.muon import Muon
from workloads.super_resolution.common.pretrained import resolve_path
from workloads.super_resolution.integer.centring import Centring
from workloads.super_resolution.integer.conversion import CALIBRATION_FILE, PATCH_SIDE
from workloads.super_resolution.integer.fast import FastUpscaler, load_fast_network
from workloads.super_resolution.integer.model import IntegerUpscaler
from workloads.super_resolution.integer.source import open_backbone
from workloads.super_resolution.photos.latent import BLOCK, to_latent, to_pixels
from workloads.super_resolution.photos.upsampling import Upsampler
from workloads.task import LocalTraining, Loss, RoundContext

_FULL_RATE_STEPS = 32
"""A longer round of a trained fast network has a lower learning rate. The noise of Muon's steps would add up to the
size of the weights, and training would then switch the layers off."""
_CENTRING_PATCHES = 8


class IntegerSuperResolution(UpscalingTask[IntegerUpscaler]):
    """Trains on the PSNR against the originals."""

    def create_model(self) -> IntegerUpscaler:
        """The converted backbone, whose parameters are 0, or a fast network."""
        s = self.settings
        return open_backbone(s) if s.backbone else FastUpscaler(s.width, s.blocks, BLOCK)

    def calibrate(self, model: IntegerUpscaler) -> None:
        """Load the setting `student`. Without one, a fast network starts as bicubic interpolation."""
        if "student" in self.settings.model_family.reads and self.settings.student:
            start = load_fast_network(resolve_path(self.settings.student, "student"))
            self._check_student(start.shape, ("width", "blocks"))
            model.load_state_dict(start.state_dict())

    def start_round(
        self,
        model: IntegerUpscaler,
        partition: int,
        partitions: int,
        round_number: int,
        *,
        local_steps: int = 0,
        work: float = 1.0,
    ) -> LocalTraining:
        """See `BaseTask`. Muon must not silence the channels of a fast network."""
        training = super().start_round(model, partition, partitions, round_number, local_steps=local_steps, work=work)
        if isinstance(model, FastUpscaler) and isinstance(training.optimizer, Muon):
            centring = Centring(model, self._centring_patches.to(next(model.parameters())))
            training.optimizer.register_step_pre_hook(lambda *_: centring.centre_gradients())
            if self.settings.student and training.steps > _FULL_RATE_STEPS:
                training.optimizer.param_groups[0]["lr"] *= math.sqrt(_FULL_RATE_STEPS / training.steps)
        return training

    @cached_property
    def _centring_patches(self) -> torch.Tensor:
        """They are public, so the mean inputs say nothing about a worker's images."""
        return to_pixels(read_image(CALIBRATION_FILE).reshape(-1, PATCH_SIDE, PATCH_SIDE, 3)[:_CENTRING_PATCHES])

    def epoch_batches(self, context: RoundContext, epoch: int) -> Iterator[Batch]:
        """Small patches, with their originals in the latent as targets."""
        for originals, lows in self._patches.iter_patches(context, epoch):
            yield Batch(to_pixels(lows)[None], to_latent(originals))

    def create_loss(self, model: IntegerUpscaler, context: RoundContext) -> Loss:
        return PureLoss(luma_psnr_loss)

    def create_optimizer(self, model: IntegerUpscaler, context: RoundContext) -> torch.optim.Optimizer:
        return self._build_optimizer([{"params": list(model.parameters())}], context)

    def enlarger(self, model: IntegerUpscaler, progress: Progress = ignore_progress) -> PixelEnlarger:
        return replace(model.build_enlarger(), progress=progress)

    @cached_property
    def _references(self) -> dict[str, Upsampler]:
        if self.settings.backbone:
            return {metrics.PRETRAINED: self.create_model().build_enlarger()}
        return super()._references
