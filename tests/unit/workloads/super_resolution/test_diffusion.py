from __future__ import annotations

import math

import pytest
import torch
from torch import Tensor

from workloads.super_resolution.distilled.diffusion import DiffusionProcess, sample, sample_one_step, sqrt_etas

PUBLISHED = [
    0.0200, 0.1172, 0.1763, 0.2336, 0.2916, 0.3510, 0.4124, 0.4759, 0.5417, 0.6099, 0.6807, 0.7540, 0.8300, 0.9086,
    0.9900,
]  # fmt: skip


def test_the_schedule_is_resshifts() -> None:
    assert sqrt_etas(15) == pytest.approx(PUBLISHED, abs=5e-5)
    assert sqrt_etas(4, first=0.2)[0] == pytest.approx(0.2)
    assert sqrt_etas(4, first=0.2)[-1] == pytest.approx(0.99)
    assert DiffusionProcess().etas[0] == 0


def noised(process: DiffusionProcess, t: int, x0: Tensor, y: Tensor, noise: Tensor) -> Tensor:
    return process.diffuse(x0, y, torch.full((len(x0),), t), noise)


def triple() -> tuple[Tensor, Tensor, Tensor]:
    generator = torch.Generator().manual_seed(0)
    x0, y, noise = torch.randn(3, 2, 48, 2, 2, generator=generator, dtype=torch.float64)
    return x0, y, noise


def test_the_forward_process_by_hand() -> None:
    process = DiffusionProcess(kappa=0.5)
    one = torch.ones(1, 1, 1, 1)
    eta = PUBLISHED[7] ** 2
    assert float(noised(process, 8, 2 * one, 4 * one, 3 * one)) == pytest.approx(
        2 + 2 * eta + 0.5 * PUBLISHED[7] * 3, abs=1e-3
    )
    assert torch.equal(noised(process, 0, 2 * one, 4 * one, one), 2 * one)


@pytest.mark.parametrize("t", [1, 2, 8, 15])
def test_a_deterministic_step_keeps_the_noise(t: int) -> None:
    process, (x0, y, noise) = DiffusionProcess(kappa=0.3), triple()
    of_x0, of_x, of_y = process.deterministic(t)
    step = of_x0 * x0 + of_x * noised(process, t, x0, y, noise) + of_y * y
    assert torch.allclose(step, noised(process, t - 1, x0, y, noise), atol=1e-6)
    assert of_x0 + of_x + of_y == pytest.approx(1.0)


@pytest.mark.parametrize("t", [2, 8, 15])
def test_a_stochastic_step_has_the_forward_marginal(t: int) -> None:
    process, (x0, y, _) = DiffusionProcess(kappa=0.3), triple()
    of_x, of_x0, variance = process.posterior(t)
    zero = torch.zeros_like(x0)
    mean = of_x * noised(process, t, x0, y, zero) + of_x0 * x0
    assert torch.allclose(mean, noised(process, t - 1, x0, y, zero), atol=1e-6)
    before, eta = float(process.etas[t - 1]), float(process.etas[t])
    assert of_x**2 * process.kappa**2 * eta + variance == pytest.approx(process.kappa**2 * before)


class Oracle:
    """Knows x0 and counts how often it is asked."""

    def __init__(self, x0: Tensor) -> None:
        self.x0, self.asked = x0, list[int]()

    def __call__(self, x: Tensor, y: Tensor, t: Tensor) -> Tensor:
        self.asked.append(int(t[0]))
        return self.x0


@pytest.mark.parametrize("steps", [4, 15])
@pytest.mark.parametrize("seed", [None, 1])
def test_sampling_asks_once_a_step_and_ends_with_the_last_answer(steps: int, seed: int | None) -> None:
    x0, y, noise = triple()
    oracle = Oracle(x0)
    generator = None if seed is None else torch.Generator().manual_seed(seed)
    assert torch.equal(sample(oracle, DiffusionProcess(steps), y, noise, generator), x0)
    assert oracle.asked == list(range(steps, 0, -1))


def test_one_step_asks_once() -> None:
    x0, y, noise = triple()
    oracle = Oracle(x0)
    sample_one_step(oracle, DiffusionProcess(), y, noise)
    assert oracle.asked == [15]


def test_sampling_starts_with_as_much_noise_as_the_temperature_says() -> None:
    _, y, noise = triple()
    hot, cold = DiffusionProcess(kappa=0.3), DiffusionProcess(kappa=0.3, temperature=0.25)
    assert torch.allclose(hot.start(y, noise), y + 0.3 * 0.99 * noise)
    assert torch.allclose((cold.start(y, noise) - y) * 4, hot.start(y, noise) - y)
    assert cold.deterministic(3) == hot.deterministic(3)


@pytest.mark.slow
def test_stochastic_samples_of_a_known_gaussian_have_its_spread() -> None:
    """x0 is normal of variance 0.04 about y: the best predictor is linear, and so are the samples."""
    variance, process = 0.04, DiffusionProcess(steps=60, kappa=1.0)

    def predict(x: Tensor, y: Tensor, t: Tensor) -> Tensor:
        eta = process.eta(t).double()
        signal = (1 - eta) * variance
        return y + signal / ((1 - eta) * signal + process.kappa**2 * eta) * (x - y)

    generator = torch.Generator().manual_seed(0)
    y = torch.zeros(20_000, 1, 1, 1, dtype=torch.float64)
    noise = torch.randn(y.shape, generator=generator, dtype=torch.float64)
    drawn = sample(predict, process, y, noise, generator)
    assert math.sqrt(variance) * 0.85 < float(drawn.std()) < math.sqrt(variance) * 1.05
