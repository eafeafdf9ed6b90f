"""Distils a spiking student with the losses of TAD-SR."""

from __future__ import annotations

import tempfile
from pathlib import Path

import torch
from torch import Tensor

from workloads.super_resolution.distilled.denoiser import Teacher
from workloads.super_resolution.distilled.discriminator import ADAM_BETAS, Discriminator
from workloads.super_resolution.distilled.losses import DistillationTargets, LossWeights, total_loss
from workloads.super_resolution.distilled.photo_student import PhotoStudent
from workloads.super_resolution.training.loop import TrainingLoop

_BATCH, _DISCRIMINATOR_LR = 2, 2e-3


def distil_student(
    student: PhotoStudent,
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

    def loss(step: int) -> Tensor:
        optimizer.step()  # with the gradient from the loop's last step, which changes only the student
        optimizer.zero_grad()
        targets = examples.select(batches[step])
        z = student.enlarge(torch.zeros_like(targets.y), targets.y)
        return total_loss(z, targets, teacher, weights, discriminator, generator)

    with tempfile.TemporaryDirectory() as folder:
        loop = TrainingLoop(student.train(), loss, steps, lr, muon=True)
        loop.run(Path(folder, "state"), {}, lambda *done: print("student:", *done, flush=True), 100)
    student.eval()
