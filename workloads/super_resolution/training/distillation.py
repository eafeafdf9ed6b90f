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
from torch import Tensor

from workloads.settings import Range
from workloads.super_resolution.diffusion import one_step, sample
from workloads.super_resolution.losses import Example, Terms, consistency, total
from workloads.super_resolution.networks.denoiser import Teacher
from workloads.super_resolution.networks.discriminator import ADAM_BETAS, Discriminator

_BATCH_OF_TEACHER = 32


@dataclass(frozen=True, slots=True)
class Schedule:
    """Settings for the training of a student."""

    steps: Annotated[int, Range(1)] = 800
    """Number of optimizer steps."""
    batch: Annotated[int, Range(1)] = 16
    """Number of patches per step."""
    lr: Annotated[float, Range(0.0)] = 2e-4
    """Learning rate of AdamW for the student."""
    lr_discriminator: Annotated[float, Range(0.0)] = 4e-4
    """Learning rate of AdamW for the discriminator."""
    seed: int = 0
    """Seed of batches and noise."""


def examples(teacher: Teacher, truth: Tensor, y: Tensor, seed: int) -> Example:
    """Make the examples for students: the teacher's results after all its steps, for latent patches (N, 48, h, w).

    Args:
        teacher: the frozen teacher.
        truth: the originals.
        y: their low-resolution versions, enlarged.
        seed: seed of x_T.
    """
    process = teacher.process
    noise = torch.randn(y.shape, generator=torch.Generator().manual_seed(seed))
    pieces = zip(y.split(_BATCH_OF_TEACHER), noise.split(_BATCH_OF_TEACHER), strict=True)
    results = [sample(teacher, process, some, its_noise) for some, its_noise in pieces]
    return Example(torch.cat(results), truth, y, process.start(y, noise))


def distil(
    teacher: Teacher,
    learned_from: Example,
    terms: Terms,
    schedule: Schedule,
    progress: Callable[[int, float], None] = lambda _done, _loss: None,
) -> Teacher:
    """Train a student.

    Args:
        teacher: the frozen teacher.
        learned_from: the examples, see `examples`.
        terms: the weights of the losses.
        schedule: settings for the training.
        progress: called with (finished steps, loss) after each step.

    Returns:
        The student, frozen and in evaluation mode. Use it with `diffusion.one_step`.
    """
    student = copy.deepcopy(teacher).train().requires_grad_(True)
    groups = [{"params": list(student.parameters())}]
    discriminator = None
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(schedule.seed)
        if terms.adversarial:
            discriminator = Discriminator(teacher.feature_channels, terms.time_aware)
    optimizer = torch.optim.AdamW(groups, lr=schedule.lr, weight_decay=0.0)
    if discriminator is not None:
        optimizer.add_param_group(
            {
                "params": list(discriminator.parameters()),
                "lr": schedule.lr_discriminator,
                "betas": ADAM_BETAS,
            }
        )
    generator = torch.Generator().manual_seed(int(np.random.SeedSequence([schedule.seed, 3]).generate_state(1)[0]))
    process = teacher.process
    for done in range(schedule.steps):
        chosen = torch.randint(len(learned_from.y), (schedule.batch,), generator=generator)
        example = learned_from.of(chosen)
        z = student(example.start, example.y, process.last(len(chosen)))
        loss = total(z, example, teacher, terms, discriminator, generator)
        if terms.inverse or terms.consistency:
            inverse, again = consistency(student, example)
            loss = loss + terms.inverse * inverse + terms.consistency * again
        optimizer.zero_grad(set_to_none=True)
        loss.backward()
        optimizer.step()
        progress(done + 1, loss.item())
    return student.eval().requires_grad_(False)


def student_of(student: Teacher) -> Callable[[Tensor, Tensor], Tensor]:
    """The student as a function for `inference.enlarge_image`, with one call of the network."""
    return lambda noise, y: one_step(student, student.process, y, noise)


def teacher_of(teacher: Teacher) -> Callable[[Tensor, Tensor], Tensor]:
    """The teacher as a function for `inference.enlarge_image`, with one call of the network per step."""
    return lambda noise, y: sample(teacher, teacher.process, y, noise)
