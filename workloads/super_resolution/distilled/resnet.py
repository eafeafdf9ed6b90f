"""The teacher for photos: residual blocks at the latent's resolution.

It has no norms, so a pixel depends only on its surroundings and tiles have no seams. It gets only the linear estimate
from x_t. At t = T that is almost 0, so the network need not learn to ignore pure noise.
"""

from __future__ import annotations

import math

import torch
import torch.nn.functional as F
from torch import Tensor, nn

from neuro_engine.built_in import mark_workload_module
from workloads.super_resolution.distilled.denoiser import Teacher, modulate, signal_noise_variances
from workloads.super_resolution.distilled.diffusion import DiffusionProcess
from workloads.super_resolution.photos.latent import CHANNELS, RESIDUAL_VARIANCE, extract_detail


@mark_workload_module
class _ResidualBlock(nn.Module):
    """Two convolutions, with modulation by the time between them. Initially the block is the identity."""

    def __init__(self, width: int) -> None:
        super().__init__()
        self.conv1, self.conv2 = (nn.Conv2d(width, width, 3, padding=1, bias=False) for _ in range(2))
        self.time = nn.Linear(2 * width, 2 * width)
        for parameter in (self.conv2.weight, *self.time.parameters()):
            nn.init.zeros_(parameter)

    def forward(self, x: Tensor, time: Tensor) -> Tensor:
        branch: Tensor = self.conv2(F.silu(modulate(self.conv1(x), self.time(time))))
        return x + branch


@mark_workload_module
class ResNet(Teacher):
    """See `Teacher`.

    Args:
        process: the schedule.
        width: channels of all blocks.
        blocks: number of blocks.
    """

    def __init__(self, process: DiffusionProcess, width: int, blocks: int) -> None:
        super().__init__(process, width)
        self.entry = nn.Conv2d(CHANNELS, width, 3, padding=1, bias=False)
        self.noisy = nn.Conv2d(2 * CHANNELS, width, 1, bias=False)
        self.blocks = nn.ModuleList(_ResidualBlock(width) for _ in range(blocks))
        self.exit = nn.Conv2d(width, CHANNELS, 3, padding=1, bias=False)
        # The blocks have fewer channels than the latent, too few to carry the noise that must be taken out.
        self.keep = nn.Conv2d(width, 1, 1)
        self.bypass = nn.Conv2d(CHANNELS, CHANNELS, 1, bias=False)
        for parameter in (self.exit.weight, self.bypass.weight, *self.keep.parameters()):
            nn.init.zeros_(parameter)

    @property
    def feature_channels(self) -> tuple[int, int, int]:
        return self.width, self.width, self.width

    def features(self, x: Tensor, y: Tensor, t: Tensor) -> tuple[Tensor, Tensor, Tensor]:
        maps, _ = self._run_blocks(x, y, self.process.eta(t), torch.tensor(self.process.kappa))
        return maps[1], F.avg_pool2d(maps[len(maps) // 2], 2), F.avg_pool2d(maps[-1], 2)

    def _correction(self, x: Tensor, y: Tensor, eta: Tensor, kappa: Tensor) -> Tensor:
        maps, estimate = self._run_blocks(x, y, eta, kappa)
        correction: Tensor = self.exit(maps[-1]) + self.keep(maps[-1]) * estimate + self.bypass(estimate)
        return correction

    def _run_blocks(self, x: Tensor, y: Tensor, eta: Tensor, kappa: Tensor) -> tuple[list[Tensor], Tensor]:
        signal, noise = signal_noise_variances(eta, kappa)
        time = self._embed_noise_level(signal, noise)
        estimate = (x - y) * (signal.sqrt() / (signal + noise))
        first = self.entry(extract_detail(y) / math.sqrt(RESIDUAL_VARIANCE)) + self.noisy(
            torch.cat([estimate, y], dim=1)
        )
        maps = [first.contiguous(memory_format=torch.channels_last)]
        for block in self.blocks:
            maps.append(block(maps[-1], time))
        return maps, estimate
