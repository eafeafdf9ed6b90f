"""The small teacher: a U-Net in the latent, with group norms. x_t and y are concatenated as in ResShift."""

from __future__ import annotations

import torch
import torch.nn.functional as F
from torch import Tensor, nn

from neuro_engine.built_in import mark_workload_module
from workloads.super_resolution.distilled.denoiser import (
    Teacher,
    modulate,
    signal_noise_variances,
)
from workloads.super_resolution.distilled.diffusion import DiffusionProcess
from workloads.super_resolution.photos.latent import CHANNELS

_GROUPS = 8


@mark_workload_module
class ResidualBlock(nn.Module):
    """Two convolutions, with modulation by the time between them. Initially the block is the identity.

    Args:
        channels_in: channels of the input.
        channels: channels of the output.
        time: width of the time's embedding.
    """

    def __init__(self, channels_in: int, channels: int, time: int) -> None:
        super().__init__()
        self.norm1 = nn.GroupNorm(_GROUPS, channels_in)
        self.norm2 = nn.GroupNorm(_GROUPS, channels)
        self.conv1, self.conv2 = (nn.Conv2d(c, channels, 3, padding=1) for c in (channels_in, channels))
        self.time = nn.Linear(time, 2 * channels)
        self.skip = nn.Conv2d(channels_in, channels, 1) if channels_in != channels else nn.Identity()
        for parameter in self.conv2.parameters():
            nn.init.zeros_(parameter)

    def forward(self, x: Tensor, time: Tensor) -> Tensor:
        """Map (B, channels_in, H, W) and the time's embedding to (B, channels, H, W)."""
        h = self.conv1(F.silu(self.norm1(x)))
        h = modulate(self.norm2(h), self.time(time))
        return self.skip(x) + self.conv2(F.silu(h))  # type: ignore[no-any-return]


@mark_workload_module
class UNet(Teacher):
    """Predicts x0; satisfies `workloads.super_resolution.distilled.diffusion.Predictor`.

    Args:
        process: the schedule for `forward`. Training may use others.
        width: channels at the latent's resolution. At half of it there are twice as many.
        channels: those of the latent. A grey image has a third of the usual ones.
    """

    def __init__(self, process: DiffusionProcess, width: int = 48, channels: int = CHANNELS) -> None:
        super().__init__(process, width)
        time = 2 * width
        self.entry = nn.Conv2d(2 * channels, width, 3, padding=1)
        self.down1 = ResidualBlock(width, width, time)
        self.shrink = nn.Conv2d(width, 2 * width, 3, stride=2, padding=1)
        self.down2 = ResidualBlock(2 * width, 2 * width, time)
        self.middle = ResidualBlock(2 * width, 2 * width, time)
        self.grow = nn.Conv2d(2 * width, width, 3, padding=1)
        self.up1 = ResidualBlock(2 * width, width, time)
        self.exit_norm = nn.GroupNorm(_GROUPS, width)
        self.exit = nn.Conv2d(width, channels, 3, padding=1)
        for parameter in self.exit.parameters():
            nn.init.zeros_(parameter)

    @property
    def feature_channels(self) -> tuple[int, int, int]:
        """Channels of the three feature maps that `features` returns."""
        return self.width, 2 * self.width, 2 * self.width

    def features(self, x: Tensor, y: Tensor, t: Tensor) -> tuple[Tensor, Tensor, Tensor]:
        """The encoder's feature maps, with `feature_channels` channels, at 1, 1/2 and 1/2 of the resolution."""
        return self._encode(x, y, self.process.eta(t), torch.tensor(self.process.kappa))[0]

    def _correction(self, x: Tensor, y: Tensor, eta: Tensor, kappa: Tensor) -> Tensor:
        """The network's own output, with a variance of about 1."""
        (h1, _, h3), time = self._encode(x, y, eta, kappa)
        up = self.grow(F.interpolate(h3, scale_factor=2.0))
        last: Tensor = self.up1(torch.cat([up, h1], dim=1), time)
        correction: Tensor = self.exit(F.silu(self.exit_norm(last)))
        return correction

    def _encode(self, x: Tensor, y: Tensor, eta: Tensor, kappa: Tensor) -> tuple[tuple[Tensor, Tensor, Tensor], Tensor]:
        signal, noise = signal_noise_variances(eta, kappa)
        time = self._embed_noise_level(signal, noise)
        h1 = self.down1(self.entry(torch.cat([(x - y) / (signal + noise).sqrt(), y], dim=1)), time)
        h2 = self.down2(self.shrink(h1), time)
        return (h1, h2, self.middle(h2, time)), time
