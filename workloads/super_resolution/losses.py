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
from workloads.super_resolution.diffusion import Predictor, Process
from workloads.super_resolution.networks.denoiser import RESIDUAL_VARIANCE, Teacher
from workloads.super_resolution.networks.discriminator import Discriminator

Reference: TypeAlias = Literal["teacher", "student"]
"""What score distillation compares phi(q(z)) with: phi(q(z')) as in TAD-SR, or z as in plain score distillation."""


@dataclass(frozen=True, slots=True)
class Terms:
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
    """See `Reference`."""
    small_steps: Annotated[int, Range(1)] = 5
    """Largest t in score distillation. With little noise, only high frequencies differ."""
    time_aware: bool = True
    """Whether the discriminator gets t."""


@dataclass(frozen=True, slots=True)
class Example:
    """Tensors that a student's result z (B, 48, h, w) is compared with. All have the same shape."""

    teacher: Tensor
    """z'."""
    truth: Tensor
    """x0."""
    y: Tensor
    """The enlarged image."""
    start: Tensor
    """x_T."""

    def of(self, chosen: Tensor) -> Example:
        """The examples with these numbers."""
        return Example(self.teacher[chosen], self.truth[chosen], self.y[chosen], self.start[chosen])


def regression(z: Tensor, target: Tensor) -> Tensor:
    """Mean squared error, divided by v."""
    return F.mse_loss(z, target) / RESIDUAL_VARIANCE


def score_distillation(
    z: Tensor, example: Example, predict: Predictor, process: Process, t: Tensor, noise: Tensor, reference: Reference
) -> Tensor:
    """A loss whose gradient in z is omega (phi(q(z)) - phi(q(z'))) / v, omega = 1 / (C S), mean over the batch.

    The value of this loss has no meaning. Both results get the same noise, so that the teacher's own bias cancels out.
    Nothing is back-propagated through the teacher. With the reference "student" the gradient is omega (z - phi(q(z))) /
    v. That is score distillation sampling (Poole et al. 2023) with a prediction of x0.

    Args:
        z: the student's result.
        example: the tensors that belong to it.
        predict: phi.
        process: q.
        t: step of each example, (B,).
        noise: noise of z's shape.
        reference: what phi(q(z)) is compared with.
    """
    with torch.no_grad():
        of_student = predict(process.diffuse(z, example.y, t, noise), example.y, t)
        if reference == "teacher":
            direction = of_student - predict(process.diffuse(example.teacher, example.y, t, noise), example.y, t)
        else:
            direction = z - of_student
    return (z * direction).mean() / RESIDUAL_VARIANCE


def adversarial(
    z: Tensor, example: Example, teacher: Teacher, discriminator: Discriminator, t: Tensor, noise: Tensor
) -> tuple[Tensor, Tensor]:
    """Hinge losses of the student and the discriminator. Each has gradients only for its own parameters.

    Args:
        z: the student's result.
        example: the tensors that belong to it.
        teacher: the discriminator sees the features of this teacher's encoder for the diffused images.
        discriminator: the discriminator.
        t: step of each example, (B,).
        noise: noise of z's shape.

    Returns:
        -mean D(z), and mean relu(1 - D(x0)) + mean relu(1 + D(z)).
    """
    process, y = teacher.process, example.y

    def maps(x: Tensor) -> tuple[Tensor, Tensor, Tensor]:
        return teacher.features(process.diffuse(x, y, t, noise), y, t)

    of_student = maps(z)
    frozen = {name: parameter.detach() for name, parameter in discriminator.named_parameters()}
    fooled = functional_call(discriminator, frozen, (of_student, t))
    with torch.no_grad():
        of_truth = maps(example.truth)
    real = discriminator(of_truth, t)
    fake = discriminator(tuple(part.detach() for part in of_student), t)
    return -fooled.mean(), F.relu(1 - real).mean() + F.relu(1 + fake).mean()


def consistency(student: Teacher, example: Example) -> tuple[Tensor, Tensor]:
    """SinSR's two terms besides the regression: the error of the inverse, and that of x0 after inverse and student."""
    inverse = regression(student.inverse(example.teacher, example.y), example.start)
    with torch.no_grad():
        start = student.inverse(example.truth, example.y)
    again = student(start, example.y, student.process.last(len(start)))
    return inverse, regression(again, example.truth)


def total(
    z: Tensor,
    example: Example,
    teacher: Teacher,
    terms: Terms,
    discriminator: Discriminator | None,
    generator: torch.Generator,
) -> Tensor:
    """The weighted sum of all terms except SinSR's, which need a student with an inverse.

    The sum also has the discriminator's own loss. The parameters of the discriminator get only its gradient.

    Args:
        z: the student's result.
        example: the tensors that belong to it.
        teacher: the frozen teacher.
        terms: the weights.
        discriminator: the discriminator, or None if its weight is 0.
        generator: random generator for t and noise.
    """
    process = teacher.process
    loss = z.new_zeros(())
    if terms.regression:
        loss = loss + terms.regression * regression(z, example.teacher)
    if terms.truth:
        loss = loss + terms.truth * regression(z, example.truth)
    if terms.distillation:
        t = torch.randint(1, min(terms.small_steps, process.steps) + 1, (len(z),), generator=generator)
        noise = torch.randn(z.shape, generator=generator)
        term = score_distillation(z, example, teacher, process, t, noise, terms.reference)
        loss = loss + terms.distillation * term
    if discriminator is not None and terms.adversarial:
        t = torch.randint(1, process.steps + 1, (len(z),), generator=generator)
        noise = torch.randn(z.shape, generator=generator)
        of_student, of_discriminator = adversarial(z, example, teacher, discriminator, t, noise)
        loss = loss + terms.adversarial * of_student + of_discriminator
    return loss
