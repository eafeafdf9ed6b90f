"""What all teachers share. A teacher predicts x0 from (x_t, y), and the time modulates its features.

Inputs and outputs are scaled as in Karras et al. 2022: r = x0 - y has the variance v. The best linear estimate of r
from x_t - y bypasses the network, which only predicts the rest. The network gets the noise-to-signal ratio of x_t as
its time, so it works with every schedule and every kappa.
"""

from __future__ import annotations

import math
from abc import ABC, abstractmethod

import torch
from torch import Tensor, nn

from neuro_engine.built_in import mark_workload_module
from workloads.super_resolution.distilled.diffusion import DiffusionProcess
from workloads.super_resolution.photos.latent import RESIDUAL_VARIANCE

_LONGEST_PERIOD = 1e4
_TIME_SCALE = 100.0
_MIN_LOG_NOISE_TO_SIGNAL, _MAX_LOG_NOISE_TO_SIGNAL = -6.0, 3.0
"""Beyond these limits the network's time does not change."""


def embed_time(t: Tensor, width: int) -> Tensor:
    """Sines and cosines of t (B,) at periods up to 2 pi 1e4, (B, width), as in Vaswani et al. 2017."""
    rates = torch.exp(-math.log(_LONGEST_PERIOD) * torch.arange(width // 2, device=t.device) / (width // 2))
    angles = t[:, None].float() * rates
    return torch.cat([angles.sin(), angles.cos()], dim=1)


def modulate(x: Tensor, gamma_beta: Tensor) -> Tensor:
    """(1 + gamma) x + beta for each channel. x is (B, C, H, W), `gamma_beta` holds gamma and beta (B, 2 C)."""
    gamma, beta = gamma_beta[:, :, None, None].chunk(2, dim=1)
    return (1 + gamma) * x + beta


def signal_noise_variances(eta: Tensor, kappa: Tensor) -> tuple[Tensor, Tensor]:
    """The variances of the signal and of the noise in x_t - y."""
    return (1 - eta).square() * RESIDUAL_VARIANCE, kappa.square() * eta


@mark_workload_module
class Teacher(nn.Module, ABC):
    """Predicts x0; satisfies `workloads.super_resolution.distilled.diffusion.Predictor`.

    Args:
        process: the schedule for `forward`. Training may use others.
        width: channels at the latent's resolution.
    """

    def __init__(self, process: DiffusionProcess, width: int) -> None:
        super().__init__()
        self.process = process
        self.width = width
        time = 2 * width
        self.embed = nn.Sequential(nn.Linear(width, time), nn.SiLU(), nn.Linear(time, time), nn.SiLU())

    @property
    @abstractmethod
    def feature_channels(self) -> tuple[int, int, int]:
        """Channels of the three feature maps that `features` returns."""

    @abstractmethod
    def features(self, x: Tensor, y: Tensor, t: Tensor) -> tuple[Tensor, Tensor, Tensor]:
        """Feature maps with `feature_channels` channels, at 1, 1/2 and 1/2 of the resolution."""

    def forward(self, x: Tensor, y: Tensor, t: Tensor, process: DiffusionProcess | None = None) -> Tensor:
        """Predict x0 from x_t and y (B, 48, H, W) with even H and W, and t (B,) from 0 to T."""
        process = process or self.process
        return self.predict_at(x, y, process.eta(t), torch.tensor(process.kappa))

    def predict_at(self, x: Tensor, y: Tensor, eta: Tensor, kappa: Tensor) -> Tensor:
        """As `forward`, for any eta_t and kappa. Both must broadcast to (B, 1, 1, 1)."""
        signal, noise = signal_noise_variances(eta, kappa)
        linear = (1 - eta) * RESIDUAL_VARIANCE / (signal + noise)
        remaining = (RESIDUAL_VARIANCE * noise / (signal + noise)).sqrt()
        return y + linear * (x - y) + remaining * self._correction(x, y, eta, kappa)

    def inverse(self, x0: Tensor, y: Tensor) -> Tensor:
        """SinSR's inverse: the x_T from which a result x0 (B, 48, H, W) came.

        At t = 0 the prediction of x0 is x0 itself, so the network's own output is not needed there. It is used for
        this.
        """
        clean = torch.zeros(len(x0), 1, 1, 1)
        kappa = torch.tensor(self.process.kappa)
        return self.process.start(y, self._correction(x0, y, clean, kappa))

    @abstractmethod
    def _correction(self, x: Tensor, y: Tensor, eta: Tensor, kappa: Tensor) -> Tensor:
        """The network's own output, with a variance of about 1."""

    def _embed_noise_level(self, signal: Tensor, noise: Tensor) -> Tensor:
        ratio = 0.5 * (noise.clamp_min(1e-12) / signal.clamp_min(1e-12)).log().clamp(
            2 * _MIN_LOG_NOISE_TO_SIGNAL, 2 * _MAX_LOG_NOISE_TO_SIGNAL
        )
        time: Tensor = self.embed(embed_time(_TIME_SCALE * ratio.view(-1), self.width))
        return time
