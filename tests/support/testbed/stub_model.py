"""The network of the stub workload."""

from __future__ import annotations

import torch
from torch import nn

from neuro_engine.layers import Readout
from neuro_engine.network import SpikingNetwork


class Ballast(nn.Module):
    """An array that makes the model larger. In training it changes a little, depending on the input."""

    values: torch.Tensor

    def __init__(self, size_bytes: int) -> None:
        super().__init__()
        self.register_buffer("values", torch.linspace(-1.0, 1.0, size_bytes // 4))

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        """Return the input unchanged."""
        if self.training:
            self.values.add_(1e-3 + 1e-4 * float(x.mean()))
        return x


def build(seed: int, ballast_bytes: int, features: int, classes: int) -> SpikingNetwork:
    """Build a model with ballast and a readout. Torch's random generator does not change."""
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(seed)
        return SpikingNetwork({"ballast": Ballast(ballast_bytes), "readout": Readout(features, classes, leak=0.0)})
