"""The federated task: trains a spiking one-step student, and optionally a discriminator, on each worker's images."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from dataclasses import replace
from functools import cached_property
from typing import Any

import numpy as np
import torch
from torch import Tensor

from neuro_engine.regularisation import rate_penalty
from workloads.base import Batch
from workloads.prediction import FileAnswer
from workloads.progress import Progress, ignore_progress
from workloads.settings import require
from workloads.super_resolution.common.base_task import UpscalingTask
from workloads.super_resolution.common.inference import (
    Enlarge,
    TiledEnlarger,
    suppress_grain,
)
from workloads.super_resolution.common.pretrained import resolve_path
from workloads.super_resolution.common.weight_file import is_fast_network
from workloads.super_resolution.distilled.datasets import TeacherTargets
from workloads.super_resolution.distilled.denoiser import Teacher
from workloads.super_resolution.distilled.discriminator import ADAM_BETAS, Discriminator
from workloads.super_resolution.distilled.distillation import multi_step_enlarger
from workloads.super_resolution.distilled.losses import DistillationTargets, LossWeights, total_loss
from workloads.super_resolution.distilled.model import Student, student_input
from workloads.super_resolution.distilled.photo_student import PhotoStudent, add_band_weights, load_student
from workloads.super_resolution.distilled.teacher import load_teacher
from workloads.super_resolution.photos.images import generate_leaves
from workloads.super_resolution.photos.patches import make_latent_pairs, random_crops
from workloads.super_resolution.photos.upsampling import UPSAMPLERS, Upsampler
from workloads.task import Loss, RoundContext, Upscaler, adapt_upscale

# Each stream of random numbers has a number of its own after the seed, so that no two streams are the same.
_CALIBRATION_STREAM, _LOSS_STREAM = 421, 423
_CALIBRATION_LEAF, _CALIBRATION_PATCHES, _CALIBRATION_SIZE = 20_000, 16, 64
_ENTRY = "layers.unet.entry.weight"


class SuperResolution(UpscalingTask[Student]):
    """Trains a student with single spikes."""

    @cached_property
    def teacher(self) -> Teacher:
        """The frozen teacher. It is not part of the model."""
        return load_teacher(resolve_path(self.settings.teacher, "teacher") if self.settings.teacher else None)

    @cached_property
    def _targets(self) -> TeacherTargets:
        return TeacherTargets(self.settings, self.seed, self.teacher)

    def create_model(self) -> Student:
        """The student, with the layers for hints and the discriminator if their losses have a weight."""
        s = self.settings
        channels = self.teacher.feature_channels
        student: Student
        if s.blocks:
            student = PhotoStudent(s.width, s.blocks, s.steps, s.bands)
        else:
            hint_channels = (channels[0], channels[2]) if s.hints else None
            student = Student(s.width, None, hint_channels)
        if s.adversarial:
            student.discriminator = Discriminator(channels, s.time_aware)
        return student

    def calibrate(self, model: Student) -> None:
        """Load the setting `student`, or set the gains on generated images that belong to no partition."""
        if self.settings.student:
            path = resolve_path(self.settings.student, "student")
            require(not is_fast_network(path), f"setting 'student': {path.name} has integer spikes; use --preset fast")
            pretrained = load_student(path)
            keys = ("width", "blocks", "bands") if pretrained.shape["bands"] else ("width", "blocks")
            self._check_student(pretrained.shape, keys)
            assert isinstance(model, PhotoStudent)
            model.copy_weights(pretrained)
            return
        rng = np.random.default_rng([self.seed, _CALIBRATION_STREAM])
        levels = [generate_leaves(self.seed, _CALIBRATION_LEAF, 2 * _CALIBRATION_SIZE)]
        _, y = make_latent_pairs(random_crops(levels, _CALIBRATION_PATCHES, _CALIBRATION_SIZE, rng))
        noise = torch.randn(y.shape, generator=torch.Generator().manual_seed(self.seed))
        model.unet.calibrate(model.encode_input(student_input(noise, y, self.settings.steps))[0])

    def upgrade_weights(self, weights: Mapping[str, Any]) -> Mapping[str, Any]:
        """See `BaseTask`. A student without `bands` gets inputs for them."""
        if not (self.settings.blocks and self.settings.bands) or _ENTRY not in weights:
            return weights
        return {**weights, _ENTRY: add_band_weights(torch.tensor(weights[_ENTRY])).numpy()}

    def epoch_batches(self, context: RoundContext, epoch: int) -> Iterator[Batch]:
        """Batches whose targets are (B, 4, 48, h, w): the teacher's result, the original, y and x_T."""
        for targets, y in self._targets.iter_batches(self._patches, context, epoch):
            stacked = torch.stack([targets.teacher, targets.truth, targets.y, targets.start], dim=1)
            yield Batch(student_input(self._recover_noise(targets), y, self.settings.steps), stacked)

    def create_loss(self, model: Student, context: RoundContext) -> Loss:
        """The terms of `total_loss`, the penalty on firing rates and, in the first half of the rounds, hints."""
        s = self.settings
        teacher = self.teacher
        weights = LossWeights(
            s.regression, s.truth, s.distillation, s.adversarial,
            reference=s.reference, time_aware=s.time_aware, psnr=s.psnr,
        )  # fmt: skip
        generator = torch.Generator().manual_seed(context.torch_seed(_LOSS_STREAM))
        vars(model)["loss_noise"] = generator  # a repeated step rewinds the generators of its network
        use_hints = model.hints is not None and 2 * context.round_number <= s.rounds + 1

        def loss(outputs: Tensor, stacked: Tensor) -> Tensor:
            targets = DistillationTargets(*stacked.unbind(1))
            value = total_loss(outputs, targets, teacher, weights, model.discriminator, generator)
            if s.rate_weight:
                value = value + rate_penalty(model.unet.spikes, s.rate_target, s.rate_weight)
            if use_hints:
                with torch.no_grad():
                    first, _, third = teacher.features(targets.start, targets.y, teacher.process.last(len(stacked)))
                value = value + s.hints * model.hint_error((first, third))
            return value

        return loss

    def create_optimizer(self, model: Student, context: RoundContext) -> torch.optim.Optimizer:
        """The optimizer of the settings. With Adam, the discriminator has its own betas."""
        heads = list(model.discriminator.parameters()) if model.discriminator is not None else []
        head_ids = {id(p) for p in heads}
        groups: list[dict[str, Any]] = [{"params": [p for p in model.parameters() if id(p) not in head_ids]}]
        if heads:
            groups.append({"params": heads, "betas": ADAM_BETAS})
        return self._build_optimizer(groups, context)

    def upscaler(self) -> Upscaler:
        """See `BaseTask`. A subclass may have another model, so only its `upscale` is used."""
        return super().upscaler() if type(self) is SuperResolution else adapt_upscale(self.upscale)

    def enlarger(self, model: Student, progress: Progress = ignore_progress) -> TiledEnlarger:
        """The function that enlarges a user's images."""
        s = self.settings
        network = self._wrap_student(model)
        if isinstance(model, PhotoStudent) and s.upsampler == "bicubic":
            return replace(model.build_enlarger(), progress=progress)
        network = network if s.blocks else suppress_grain(network)
        return TiledEnlarger(network, upsampler=UPSAMPLERS[s.upsampler], seed=self.seed, progress=progress)

    def file_answer(self, scores: Mapping[str, float]) -> FileAnswer:
        """See `BaseTask`. The teacher decides the shape of some parts of the model."""
        teacher = self.settings.teacher
        files = {"teacher": resolve_path(teacher, "teacher").read_bytes()} if teacher else {}
        return replace(super().file_answer(scores), files=files)

    def _list_baselines(self) -> dict[str, Upsampler]:
        baselines = super()._list_baselines()
        if self.settings.needs_teacher_result:
            baselines["teacher"] = TiledEnlarger(multi_step_enlarger(self.teacher), seed=self.seed)
        return baselines

    def _build_test_enlarger(self, model: Student) -> Upsampler:
        return TiledEnlarger(self._wrap_student(model), upsampler=UPSAMPLERS[self.settings.upsampler], seed=self.seed)

    def _get_originals(self, targets: Tensor) -> Tensor:
        return DistillationTargets(*targets.unbind(1)).truth

    def _suits_onnx(self) -> bool:
        return self.settings.upsampler == "bicubic"

    def _wrap_student(self, model: Student) -> Enlarge:
        return lambda noise, y: model(student_input(noise, y, self.settings.steps))

    def _recover_noise(self, targets: DistillationTargets) -> Tensor:
        """The noise in x_T, with a variance of 1."""
        process = self.teacher.process
        scale = process.temperature * process.kappa * math.sqrt(float(process.etas[-1]))
        if scale == 0:  # x_T is y, so the teacher's result has no noise that the student could get
            return torch.randn(targets.y.shape, generator=torch.Generator().manual_seed(self.seed))
        return (targets.start - targets.y) / scale
