"""Distils a teacher into a student of the same architecture. The student starts as the teacher and takes one step.

This is the student of TAD-SR, for comparison. The federated task trains the spiking student.
"""

from __future__ import annotations

import copy
from collections.abc import Callable
from dataclasses import dataclass
from typing import Annotated

import numpy as np
import torch

from workloads.settings import Range
from workloads.super_resolution.distilled.denoiser import Teacher
from workloads.super_resolution.distilled.discriminator import ADAM_BETAS, Discriminator
from workloads.super_resolution.distilled.losses import DistillationTargets, LossWeights, consistency_losses, total_loss


@dataclass(frozen=True, slots=True)
class DistillationSettings:
    """Settings for the training of a student."""

    steps: Annotated[int, Range(1, 10**9)] = 800
    """Number of optimizer steps."""
    batch: Annotated[int, Range(1, 1_000_000)] = 16
    """Number of patches per step."""
    lr: Annotated[float, Range(0.0)] = 2e-4
    """Learning rate of AdamW for the student."""
    lr_discriminator: Annotated[float, Range(0.0)] = 4e-4
    """Learning rate of AdamW for the discriminator."""
    seed: int = 0
    """Seed of batches and noise."""


def distil(
    teacher: Teacher,
    all_targets: DistillationTargets,
    weights: LossWeights,
    settings: DistillationSettings,
    progress: Callable[[int, float], None] = lambda _done, _loss: None,
) -> Teacher:
    """Train a student.

    Args:
        teacher: the frozen teacher.
        all_targets: the examples, see `make_targets`.
        weights: the weights of the losses.
        settings: settings for the training.
        progress: called with (finished steps, loss) after each step.

    Returns:
        The student, frozen and in evaluation mode. Use it with `diffusion.sample_one_step`.
    """
    student = copy.deepcopy(teacher).train().requires_grad_(True)
    groups = [{"params": list(student.parameters())}]
    discriminator = None
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(settings.seed)
        if weights.adversarial:
            discriminator = Discriminator(teacher.feature_channels, weights.time_aware)
    optimizer = torch.optim.AdamW(groups, lr=settings.lr, weight_decay=0.0)
    if discriminator is not None:
        heads = list(discriminator.parameters())
        optimizer.add_param_group({"params": heads, "lr": settings.lr_discriminator, "betas": ADAM_BETAS})
    generator = torch.Generator().manual_seed(int(np.random.SeedSequence([settings.seed, 3]).generate_state(1)[0]))
    process = teacher.process
    for step in range(settings.steps):
        indices = torch.randint(len(all_targets.y), (settings.batch,), generator=generator)
        targets = all_targets.select(indices)
        z = student(targets.start, targets.y, process.last(len(indices)))
        loss = total_loss(z, targets, teacher, weights, discriminator, generator)
        if weights.inverse or weights.consistency:
            inverse, restoration = consistency_losses(student, targets)
            loss = loss + weights.inverse * inverse + weights.consistency * restoration
        optimizer.zero_grad(set_to_none=True)
        loss.backward()
        optimizer.step()
        progress(step + 1, loss.item())
    return student.eval().requires_grad_(False)
