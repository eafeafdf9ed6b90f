"""Distils a spiking student with the losses of TAD-SR."""

from __future__ import annotations

import tempfile
from pathlib import Path

import torch
from torch import Tensor

from neuro_engine.built_in import mark_workload_module
from neuro_engine.layers import SpikingConv2d
from workloads.super_resolution.distilled.denoiser import Teacher
from workloads.super_resolution.distilled.discriminator import ADAM_BETAS, Discriminator
from workloads.super_resolution.distilled.losses import DistillationTargets, LossWeights, total_loss
from workloads.super_resolution.distilled.photo_student import PhotoStudent
from workloads.super_resolution.photos.latent import CHANNELS
from workloads.super_resolution.training.loop import TrainingLoop

_BATCH, _DISCRIMINATOR_LR = 2, 2e-3


@mark_workload_module
class NoisyStudent(PhotoStudent):
    """Also sees the noise from which the teacher starts. Otherwise it could only learn the mean of all draws.

    Args:
        source: a student without `bands`. The new one begins by computing the same.
    """

    def __init__(self, source: PhotoStudent) -> None:
        super().__init__(**source.shape)
        weights = dict(source.unet.state_dict())
        entry = weights["entry.weight"]
        neutral = entry.mean((1, 2, 3), keepdim=True).expand(-1, CHANNELS, 3, 3)  # standardisation subtracts the mean
        weights["entry.weight"] = torch.cat([entry, neutral], 1)
        self.unet.entry = SpikingConv2d(entry.shape[1] + CHANNELS, len(entry), 3, 1, 1, analog_input=True)
        self.unet.load_state_dict(weights)

    def encode_input(self, x: Tensor) -> tuple[Tensor, Tensor | float]:
        inputs, unit = super().encode_input(x)
        return torch.cat([inputs[0], x[0, :, :CHANNELS]], 1).expand(len(x), -1, -1, -1, -1), unit


def distil_student(
    student: NoisyStudent,
    teacher: Teacher,
    examples: DistillationTargets,
    weights: LossWeights,
    *,
    steps: int,
    lr: float,
    seed: int,
) -> None:
    """Train a student in place. With the same seed, all weights get the same batches, so that results can be paired."""
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(seed)
        discriminator = Discriminator(teacher.feature_channels, weights.time_aware)
    optimizer = torch.optim.Adam(discriminator.parameters(), _DISCRIMINATOR_LR, ADAM_BETAS, fused=True)
    generator = torch.Generator().manual_seed(seed)
    batches = torch.randint(len(examples.y), (steps, _BATCH), generator=generator)
    noise_scale = teacher.process.start(torch.zeros(()), torch.ones(()))

    def loss(step: int) -> Tensor:
        optimizer.step()  # with the gradient from the loop's last step, which changes only the student
        optimizer.zero_grad()
        targets = examples.select(batches[step])
        z = student.enlarge((targets.start - targets.y) / noise_scale, targets.y)
        return total_loss(z, targets, teacher, weights, discriminator, generator)

    with tempfile.TemporaryDirectory() as folder:
        loop = TrainingLoop(student.train(), loss, steps, lr, muon=True)
        loop.run(Path(folder, "state"), {}, lambda *done: print("student:", *done, flush=True), 100)
    student.eval()
