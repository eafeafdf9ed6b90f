"""The time-aware discriminator: small heads on the encoder of the frozen teacher. They also get the noise level."""

from __future__ import annotations

from collections.abc import Sequence

import torch
import torch.nn.functional as F
from torch import Tensor, nn

from neuro_engine.built_in import mark_workload_module
from workloads.super_resolution.distilled.denoiser import embed_time, modulate

ADAM_BETAS = (0.5, 0.99)
"""Betas of Adam for a discriminator. The student changes all the time, so old gradients must count less."""
_WIDTH = 32
_GROUPS = 8
_SLOPE = 0.2


@mark_workload_module
class DiscriminatorHead(nn.Module):
    """Computes a verdict for each position of a feature map.

    Args:
        channels: channels of the feature map.
        time: width of the time's embedding; 0 if the head does not get the time.
    """

    def __init__(self, channels: int, time: int) -> None:
        super().__init__()
        self.conv = nn.Conv2d(channels, _WIDTH, 3, padding=1)
        self.norm = nn.GroupNorm(_GROUPS, _WIDTH)
        self.time = nn.Linear(time, 2 * _WIDTH) if time else None
        self.verdict = nn.Conv2d(_WIDTH, 1, 1)

    def forward(self, x: Tensor, time: Tensor) -> Tensor:
        """Compute verdicts (B, h w) from features (B, channels, h, w) and time embeddings (B, time)."""
        h = self.norm(self.conv(x))
        if self.time is not None:
            h = modulate(h, self.time(time))
        return self.verdict(F.leaky_relu(h, _SLOPE)).flatten(1)  # type: ignore[no-any-return]


@mark_workload_module
class Discriminator(nn.Module):
    """Heads at several scales whose features are modulated by gamma(t) and beta(t).

    Args:
        channels: channels of the feature maps of the teacher's encoder.
        time_aware: whether the heads get t.
    """

    def __init__(self, channels: Sequence[int], time_aware: bool = True) -> None:
        super().__init__()
        self.heads = nn.ModuleList(DiscriminatorHead(c, _WIDTH if time_aware else 0) for c in channels)

    def forward(self, maps: Sequence[Tensor], t: Tensor) -> Tensor:
        """Verdicts (B, positions) on features (B, C, h, w) of images diffused to step t (B,). Above 0 means real."""
        time = embed_time(t, _WIDTH)
        return torch.cat([head(x, time) for head, x in zip(self.heads, maps, strict=True)], dim=1)
