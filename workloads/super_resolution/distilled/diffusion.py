"""The residual-shifting diffusion process of ResShift (Yue et al., NeurIPS 2023), written from its equations.

Step by step, an image x0 changes into y, its enlarged low-resolution version. eta_t rises from almost 0 to almost 1:

    x_t = x0 + eta_t (y - x0) + kappa sqrt(eta_t) eps,        x_T = y + temperature kappa sqrt(eta_T) eps

A network f(x_t, y, t) predicts x0. All tensors are (B, C, H, W) in the latent.

ResShift's temperature is 1. Sampling then draws from all images that could belong to y. The mean squared error of such
a draw is up to twice that of the mean of all draws, which is worse than bicubic. With a lower temperature, draws are
closer to their mean.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass

import torch
from torch import Tensor

_FIRST_SQRT_ETA, _LAST_SQRT_ETA, _POWER = 0.02, 0.99, 0.3
"""sqrt(eta_1), sqrt(eta_T), and the exponent of the schedule, as in ResShift's configuration for T = 15."""

Predictor = Callable[[Tensor, Tensor, Tensor], Tensor]
"""A function that predicts x0 from (x_t, y, t). t holds the numbers of the steps (B,), from 1 to T."""


def sqrt_etas(steps: int, first: float = _FIRST_SQRT_ETA) -> list[float]:
    """sqrt(eta_t) for t = 1..T: first b^((T-1) ((t-1)/(T-1))^0.3). b is chosen so that the last value is 0.99.

    Args:
        steps: T, at least 2.
        first: sqrt(eta_1).
    """
    ratio = math.log(_LAST_SQRT_ETA / first)
    return [first * math.exp(ratio * (t / (steps - 1)) ** _POWER) for t in range(steps)]


@dataclass(frozen=True)
class DiffusionProcess:
    """A schedule and its noise.

    Attributes:
        steps: T.
        kappa: standard deviation of the noise at eta = 1.
        first: sqrt(eta_1).
        temperature: factor on the noise at the start of sampling. The forward process does not use it.
    """

    steps: int = 15
    kappa: float = 0.1
    first: float = _FIRST_SQRT_ETA
    temperature: float = 1.0

    @property
    def etas(self) -> Tensor:
        """eta_0 to eta_T, (T + 1,). The first is 0."""
        return torch.tensor([0.0, *sqrt_etas(self.steps, self.first)], dtype=torch.float64).square()

    def eta(self, t: Tensor) -> Tensor:
        """eta_t for each example, (B, 1, 1, 1)."""
        return self.etas.float()[t].view(-1, 1, 1, 1)

    def diffuse(self, x0: Tensor, y: Tensor, t: Tensor, noise: Tensor) -> Tensor:
        """x_t of the forward process."""
        eta = self.eta(t)
        return x0 + eta * (y - x0) + self.kappa * eta.sqrt() * noise

    def start(self, y: Tensor, noise: Tensor) -> Tensor:
        """x_T, the start of sampling. It depends only on y and noise."""
        return y + self.temperature * self.kappa * _LAST_SQRT_ETA * noise

    def last(self, count: int) -> Tensor:
        """The step T for `count` examples."""
        return torch.full((count,), self.steps)

    def posterior(self, t: int) -> tuple[float, float, float]:
        """Weights of x_t and of x0 in the mean of q(x_{t-1} | x_t, x0, y), and its variance."""
        eta = float(self.etas[t])
        previous_eta = float(self.etas[t - 1])
        return previous_eta / eta, (eta - previous_eta) / eta, self.kappa**2 * previous_eta / eta * (eta - previous_eta)

    def deterministic(self, t: int) -> tuple[float, float, float]:
        """Weights of x0, x_t and y in x_{t-1}, for SinSR's sampler (Wang et al., CVPR 2024) with the same marginals."""
        eta = float(self.etas[t])
        previous_eta = float(self.etas[t - 1])
        keep = math.sqrt(previous_eta / eta)
        shift = math.sqrt(previous_eta * eta)
        return 1 - previous_eta + shift - keep, keep, previous_eta - shift


@torch.no_grad()
def sample(
    predict: Predictor, process: DiffusionProcess, y: Tensor, noise: Tensor, generator: torch.Generator | None = None
) -> Tensor:
    """Run the reverse process: T calls of the network.

    Args:
        predict: the network.
        process: the schedule.
        y: the enlarged image, in the latent.
        noise: noise of x_T.
        generator: random generator for the noise of each step; None samples deterministically.

    Returns:
        The last prediction of x0.
    """
    x = process.start(y, noise)
    for t in range(process.steps, 0, -1):
        x0 = predict(x, y, torch.full((len(y),), t))
        if t == 1:
            break
        if generator is None:
            x0_weight, x_weight, y_weight = process.deterministic(t)
            x = x0_weight * x0 + x_weight * x + y_weight * y
        else:
            x_weight, x0_weight, variance = process.posterior(t)
            step_noise = torch.randn(x.shape, generator=generator)
            x = x_weight * x + x0_weight * x0 + math.sqrt(variance) * step_noise
    return x0


def sample_one_step(predict: Predictor, process: DiffusionProcess, y: Tensor, noise: Tensor) -> Tensor:
    """Predict x0 at t = T, with one call of the network."""
    return predict(process.start(y, noise), y, process.last(len(y)))
