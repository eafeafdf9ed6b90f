"""Losses of a one-step student: the terms of TAD-SR and of SinSR, each with a weight.

z is the student's result for x_T and y. z' is the teacher's result after all its steps from the same x_T. x0 is the
original, q the forward process, and phi the teacher's prediction of x0. Errors are divided by v, the variance of x0 - y
in the latent. Weights are then comparable, and binary16 gradients do not vanish.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated, Literal, TypeAlias

import torch
import torch.nn.functional as F
from torch import Tensor
from torch.func import functional_call

from workloads.settings import Range
from workloads.super_resolution.common.losses import ERROR_FLOOR
from workloads.super_resolution.distilled.denoiser import Teacher
from workloads.super_resolution.distilled.diffusion import DiffusionProcess, Predictor
from workloads.super_resolution.distilled.discriminator import Discriminator
from workloads.super_resolution.photos.latent import RESIDUAL_VARIANCE

Reference: TypeAlias = Literal["teacher", "student"]
"""`teacher` subtracts the score of z' from that of z, as TAD-SR does. `student` is plain score distillation."""


@dataclass(frozen=True, slots=True)
class LossWeights:
    """Weights of the terms. A term with weight 0 is not computed."""

    regression: Annotated[float, Range(0.0)] = 1.0
    """|z - z'|^2."""
    truth: Annotated[float, Range(0.0)] = 0.0
    """|z - x0|^2. Neither paper has this term."""
    distillation: Annotated[float, Range(0.0)] = 1.0
    """High-frequency score distillation."""
    adversarial: Annotated[float, Range(0.0)] = 0.1
    """The discriminator's verdict on z."""
    inverse: Annotated[float, Range(0.0)] = 0.0
    """SinSR: |inverse(z', y) - x_T|^2."""
    consistency: Annotated[float, Range(0.0)] = 0.0
    """SinSR: |f(inverse(x0, y), y) - x0|^2, without a gradient through the inverse."""
    reference: Reference = "teacher"
    """What score distillation compares with: `teacher` as in TAD-SR, or `student`."""
    small_steps: Annotated[int, Range(1)] = 5
    """Largest t in score distillation. With little noise, only high frequencies differ."""
    time_aware: bool = True
    """Whether the discriminator gets t."""
    psnr: Annotated[float, Range(0.0)] = 0.0
    """log |z - x0|^2 of each patch. Neither paper has this term."""


@dataclass(frozen=True, slots=True)
class DistillationTargets:
    """Tensors that a student's result z (B, 48, h, w) is compared with. All have the same shape."""

    teacher: Tensor
    """z'."""
    truth: Tensor
    """x0."""
    y: Tensor
    """The enlarged image."""
    start: Tensor
    """x_T."""

    def select(self, indices: Tensor) -> DistillationTargets:
        """The examples with these numbers."""
        return DistillationTargets(self.teacher[indices], self.truth[indices], self.y[indices], self.start[indices])


def regression_loss(z: Tensor, target: Tensor) -> Tensor:
    """Mean squared error, divided by v."""
    return F.mse_loss(z, target) / RESIDUAL_VARIANCE


def psnr_loss(z: Tensor, target: Tensor) -> Tensor:
    """Falls as the patches' mean PSNR rises. In a squared error, the grain of a few patches outweighs all others."""
    return torch.log1p((z - target).square().mean((1, 2, 3)) / (ERROR_FLOOR * RESIDUAL_VARIANCE)).mean()


def score_distillation_loss(
    z: Tensor,
    targets: DistillationTargets,
    predict: Predictor,
    process: DiffusionProcess,
    t: Tensor,
    noise: Tensor,
    reference: Reference,
) -> Tensor:
    """A loss whose gradient in z is omega (r(z) - r(z')) / v, omega = 1 / (C S), mean over the batch.

    r(x) = x - phi(q(x)) is the error of the noise that the teacher finds in q(x), up to a positive factor. Both results
    get the same noise, so r(z) - r(z') is the negative difference of their scores, and the teacher's bias cancels out.
    With the reference "student", r(z') is left out. That is score distillation sampling (Poole et al. 2023).

    The value of this loss has no meaning. Nothing is back-propagated through the teacher.

    Args:
        z: the student's result.
        targets: the tensors that belong to it.
        predict: phi.
        process: q.
        t: step of each example, (B,).
        noise: noise of z's shape.
        reference: see `Reference`.
    """

    def subtract_prediction(x: Tensor) -> Tensor:
        return x - predict(process.diffuse(x, targets.y, t, noise), targets.y, t)

    with torch.no_grad():
        direction = subtract_prediction(z)
        if reference == "teacher":
            direction = direction - subtract_prediction(targets.teacher)
    return (z * direction).mean() / RESIDUAL_VARIANCE


def adversarial_losses(
    z: Tensor, targets: DistillationTargets, teacher: Teacher, discriminator: Discriminator, t: Tensor, noise: Tensor
) -> tuple[Tensor, Tensor]:
    """Hinge losses of the student and the discriminator. Each has gradients only for its own parameters.

    Args:
        z: the student's result.
        targets: the tensors that belong to it.
        teacher: the discriminator sees the features of this teacher's encoder for the diffused images.
        discriminator: the discriminator.
        t: step of each example, (B,).
        noise: noise of z's shape.

    Returns:
        -mean D(z), and mean relu(1 - D(x0)) + mean relu(1 + D(z)).
    """
    process = teacher.process
    y = targets.y

    def extract_features(x: Tensor) -> tuple[Tensor, Tensor, Tensor]:
        return teacher.features(process.diffuse(x, y, t, noise), y, t)

    student_features = extract_features(z)
    frozen = {name: parameter.detach() for name, parameter in discriminator.named_parameters()}
    student_logits = functional_call(discriminator, frozen, (student_features, t))
    with torch.no_grad():
        real_features = extract_features(targets.truth)
    real = discriminator(real_features, t)
    fake = discriminator(tuple(part.detach() for part in student_features), t)
    return -student_logits.mean(), F.relu(1 - real).mean() + F.relu(1 + fake).mean()


def consistency_losses(student: Teacher, targets: DistillationTargets) -> tuple[Tensor, Tensor]:
    """SinSR's two terms besides the regression: the error of the inverse, and that of x0 after inverse and student."""
    inverse = regression_loss(student.inverse(targets.teacher, targets.y), targets.start)
    with torch.no_grad():
        start = student.inverse(targets.truth, targets.y)
    restored = student(start, targets.y, student.process.last(len(start)))
    return inverse, regression_loss(restored, targets.truth)


def total_loss(
    z: Tensor,
    targets: DistillationTargets,
    teacher: Teacher,
    weights: LossWeights,
    discriminator: Discriminator | None,
    generator: torch.Generator,
) -> Tensor:
    """The weighted sum of all terms except SinSR's, which need a student with an inverse.

    The sum also has the discriminator's own loss. The parameters of the discriminator get only its gradient.

    Args:
        z: the student's result.
        targets: the tensors that belong to it.
        teacher: the frozen teacher.
        weights: the weights.
        discriminator: the discriminator, or None if its weight is 0.
        generator: random generator for t and noise.
    """
    process = teacher.process
    loss = z.new_zeros(())
    if weights.regression:
        loss = loss + weights.regression * regression_loss(z, targets.teacher)
    if weights.truth:
        loss = loss + weights.truth * regression_loss(z, targets.truth)
    if weights.psnr:
        loss = loss + weights.psnr * psnr_loss(z, targets.truth)
    if weights.distillation:
        t = torch.randint(1, min(weights.small_steps, process.steps) + 1, (len(z),), generator=generator)
        noise = torch.randn(z.shape, generator=generator)
        term = score_distillation_loss(z, targets, teacher, process, t, noise, weights.reference)
        loss = loss + weights.distillation * term
    if discriminator is not None and weights.adversarial:
        t = torch.randint(1, process.steps + 1, (len(z),), generator=generator)
        noise = torch.randn(z.shape, generator=generator)
        student_loss, discriminator_loss = adversarial_losses(z, targets, teacher, discriminator, t, noise)
        loss = loss + weights.adversarial * student_loss + discriminator_loss
    return loss
