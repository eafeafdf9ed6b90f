from __future__ import annotations

import dataclasses

import pytest
import torch
from torch import Tensor

from workloads.super_resolution.distilled.diffusion import DiffusionProcess
from workloads.super_resolution.distilled.discriminator import Discriminator
from workloads.super_resolution.distilled.losses import (
    DistillationTargets,
    LossWeights,
    adversarial_losses,
    consistency_losses,
    psnr_loss,
    regression_loss,
    score_distillation_loss,
    total_loss,
)
from workloads.super_resolution.distilled.unet import UNet
from workloads.super_resolution.photos.latent import RESIDUAL_VARIANCE

NOTHING = LossWeights(regression=0.0, truth=0.0, distillation=0.0, adversarial=0.0)


def some_example(batch: int = 2) -> tuple[Tensor, DistillationTargets]:
    generator = torch.Generator().manual_seed(3)
    z, *parts = torch.randn(5, batch, 48, 4, 4, generator=generator)
    return z.requires_grad_(), DistillationTargets(*parts)


def test_regression_by_hand() -> None:
    assert float(regression_loss(torch.tensor([1.0, 2.0]), torch.tensor([1.0, 4.0]))) == pytest.approx(
        2.0 / RESIDUAL_VARIANCE
    )


@pytest.mark.parametrize("reference", ["teacher", "student"])
@pytest.mark.parametrize("step", [1, 4, 12])
def test_score_distillation_follows_the_scores_of_a_known_distribution(reference: str, step: int) -> None:
    """For Gaussian originals, the best teacher has a closed form, and autograd gives the scores from the density."""
    process, t = DiffusionProcess(kappa=0.3), torch.tensor([step, step])
    z, example = some_example()
    generator = torch.Generator().manual_seed(4)
    noise, variance = torch.randn(z.shape, generator=generator), 0.01 * torch.rand(z.shape[1:], generator=generator)
    keep, noise_variance = 1 - process.eta(t), process.kappa**2 * process.eta(t)
    diffused = torch.distributions.Normal(example.y, (keep**2 * variance + noise_variance).sqrt())

    def predict(x, y, _t):
        return y + keep * variance / diffused.variance * (x - y)

    def find_score(image):
        x = process.diffuse(image.detach(), example.y, t, noise).requires_grad_()
        return torch.autograd.grad(diffused.log_prob(x).sum(), x)[0]

    score_distillation_loss(z, example, predict, process, t, noise, reference).backward()
    # Plain score distillation compares with the score of the noise that it has added
    other = find_score(example.teacher) if reference == "teacher" else -noise / noise_variance.sqrt()
    wanted = (other - find_score(z)) * noise_variance / keep
    torch.testing.assert_close(z.grad * RESIDUAL_VARIANCE * z.numel(), wanted, rtol=1e-3, atol=1e-5)


def test_nothing_is_left_to_distil_where_student_and_teacher_agree(teacher: UNet) -> None:
    z, example = some_example()
    same = dataclasses.replace(example, teacher=z.detach())
    t = torch.tensor([1, 2])
    score_distillation_loss(z, same, teacher, teacher.process, t, torch.randn(z.shape), "teacher").backward()  # type: ignore[no-untyped-call]
    assert z.grad is not None
    assert not z.grad.any()


def test_each_side_of_the_game_gets_its_own_gradient(teacher: UNet) -> None:
    torch.manual_seed(0)
    discriminator = Discriminator(teacher.feature_channels)
    z, example = some_example()
    t, noise = torch.tensor([1, 3]), torch.randn(z.shape)
    of_student, of_discriminator = adversarial_losses(z, example, teacher, discriminator, t, noise)
    of_student.backward(retain_graph=True)  # type: ignore[no-untyped-call]
    assert z.grad is not None
    assert z.grad.any()
    assert all(p.grad is None for p in discriminator.parameters())
    z.grad = None
    of_discriminator.backward()  # type: ignore[no-untyped-call]
    assert z.grad is None
    assert all(p.grad is not None for p in discriminator.parameters())
    assert all(p.grad is None for p in teacher.parameters())


def test_the_hinge_by_hand(teacher: UNet) -> None:
    z, example = some_example()
    discriminator = Discriminator(teacher.feature_channels)
    with torch.no_grad():
        for head in discriminator.heads:
            head.verdict.weight.zero_()  # type: ignore[union-attr, operator]
            head.verdict.bias.fill_(0.25)  # type: ignore[union-attr, operator]
    of_student, of_discriminator = adversarial_losses(
        z, example, teacher, discriminator, torch.tensor([1, 2]), torch.zeros_like(z)
    )
    assert of_student.item() == pytest.approx(-0.25)
    assert of_discriminator.item() == pytest.approx(0.75 + 1.25)


def test_only_a_time_aware_discriminator_sees_the_time(teacher: UNet) -> None:
    maps = teacher.features(*torch.randn(2, 1, 48, 4, 4), torch.tensor([2]))
    for aware in (True, False):
        discriminator = Discriminator(teacher.feature_channels, aware)
        early, late = (discriminator(maps, torch.tensor([t])) for t in (1, 3))
        assert early.shape == (1, 16 + 4 + 4)
        assert torch.allclose(early, late) is not aware


def test_sinsrs_terms(teacher: UNet) -> None:
    student = UNet(teacher.process, 8)  # fresh: it corrects nothing, so its inverse is y
    _, example = some_example()
    inverse, again = consistency_losses(student, example)
    assert inverse.item() == pytest.approx(float(regression_loss(example.y, example.start)), rel=1e-5)
    assert again.item() == pytest.approx(float(regression_loss(example.y, example.truth)), rel=1e-5)
    assert torch.equal(teacher.inverse(example.truth, example.y), teacher.inverse(example.truth, example.y))
    inverse, _ = consistency_losses(teacher.requires_grad_(True), example)
    inverse.backward()  # type: ignore[no-untyped-call]
    assert teacher.exit.weight.grad is not None


@pytest.mark.slow
def test_terms_are_switched_and_weighted_one_by_one(teacher: UNet) -> None:
    torch.manual_seed(0)
    discriminator = Discriminator(teacher.feature_channels)
    z, example = some_example()

    def value(heads: Discriminator | None = discriminator, **weights: float) -> float:
        terms = dataclasses.replace(NOTHING, **weights)
        generator = torch.Generator().manual_seed(9)
        return float(total_loss(z, example, teacher, terms, heads, generator).detach())

    assert value() == 0.0
    assert value(regression=2.0) == pytest.approx(2 * float(regression_loss(z, example.teacher).detach()))
    assert value(truth=3.0) == pytest.approx(3 * float(regression_loss(z, example.truth).detach()))
    assert value(psnr=3.0) == pytest.approx(3 * float(psnr_loss(z, example.truth).detach()))
    assert value(distillation=2.0) == pytest.approx(2 * value(distillation=1.0))
    assert value(distillation=1.0) != 0.0
    own = 2 * value(adversarial=1.0) - value(adversarial=2.0)  # the discriminator's own loss has no weight
    assert own > 0
    assert value(None, adversarial=1.0) == 0.0


def test_a_decibel_lowers_the_psnr_loss_alike_for_faint_and_strong_errors():
    zero = torch.zeros(1, 48, 2, 2)
    faint, strong = (psnr_loss(zero + error, zero) - psnr_loss(zero + error / 10**0.05, zero) for error in (0.1, 1.0))
    assert float(faint) == pytest.approx(float(strong), rel=0.03)
    assert psnr_loss(zero, zero) == 0
