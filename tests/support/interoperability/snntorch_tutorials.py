"""The networks of snnTorch's tutorials, rebuilt with other sizes, because the package does not contain them.

Tutorials 1 and 2 have no network. Those on IPUs and on pruning are about other tools, and were not rebuilt.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import snntorch as snn
import torch
import torch.nn.functional as F
from snntorch import utils
from torch import Tensor, nn

from support.interoperability.kind import STEPS, NetworkKind
from support.interoperability.snntorch_networks import KINDS, LoopOverImage


def _lif(threshold: float = 0.3, *, output: bool = False) -> Any:
    return snn.Leaky(0.8, threshold, init_hidden=True, output=output)


class Reconstruction(nn.Module):
    """Encodes in one loop and decodes in another, with time on the last axis, and returns the last membrane."""

    def __init__(self) -> None:
        super().__init__()
        down, up = nn.Conv2d(1, 6, 3, 2, 1), nn.ConvTranspose2d(6, 1, 3, (2, 2), 1, 1)
        self.encoder = nn.Sequential(down, nn.BatchNorm2d(6), _lif(), nn.Flatten(1, 3), nn.Linear(96, 12), _lif())
        widen = nn.Linear(12, 96), _lif(), nn.Unflatten(1, (6, 4, 4)), _lif()
        self.decoder = nn.Sequential(*widen, up, _lif(20000, output=True))

    def forward(self, x: Tensor) -> Tensor:
        """Run all steps."""
        utils.reset(self.encoder)
        code = torch.stack([self.encoder(x) for _ in range(STEPS)], dim=2)
        return torch.stack([self.decoder(code[..., t])[1] for t in range(STEPS)], dim=4)[:, :, :, :, -1]


class PooledFeatures(nn.Module):
    """Pools neighbouring features, and runs a single step."""

    def __init__(self) -> None:
        super().__init__()
        self.fc1, self.lif, self.fc2 = nn.Linear(30, 40), snn.Leaky(0.5), nn.Linear(20, 2)

    def forward(self, x: Tensor) -> Any:
        """Run one step from state 0."""
        spikes, _ = self.lif(F.max_pool1d(self.fc1(x), 2), self.lif.init_leaky())
        return self.fc2(spikes.view(len(x), -1))


class Normalising(nn.Linear):
    """Normalises its input, multiplies by its own weights, and returns the membrane."""

    def __init__(self, inputs: int, outputs: int) -> None:
        super().__init__(inputs, outputs, bias=False)
        self.lif = snn.Leaky(0.8)

    def forward(self, x: Tensor) -> Any:
        """Run one step from state 0."""
        length = torch.norm(x, p=2, dim=1, keepdim=True) + 1e-4
        return self.lif(torch.mm(x / length, self.weight.T), self.lif.init_leaky())[1]


class Counting(LoopOverImage):
    """Counts its spikes in a number of Python."""

    def __init__(self) -> None:
        super().__init__(snn.Leaky(0.9), snn.Leaky(torch.rand(10), 0.3, learn_beta=True))
        self.count = 0.0

    def forward(self, x: Tensor) -> tuple[Tensor, Tensor]:
        """Run all steps."""
        result = super().forward(x)
        self.count += result[0].sum().item()
        return result


def _tactile() -> nn.Module:
    maps = nn.Conv2d(2, 6, 4), _lif(), nn.Conv2d(6, 8, 3), _lif(), nn.MaxPool2d(2)
    return nn.Sequential(*maps, nn.Flatten(), nn.Linear(32, 10), _lif(output=True))


def _perceptron(between: nn.Module, outputs: int) -> nn.Module:
    return nn.Sequential(nn.Flatten(), nn.Linear(30, 40), _lif(), between, nn.Linear(40, outputs), _lif(output=True))


def _like(tutorial: str, name: str, **changes: Any) -> NetworkKind:
    return replace(next(kind for kind in KINDS if kind.name == name), name=tutorial, **changes)


TUTORIALS = (
    _like("tutorial 3", "loop over a picture"),
    _like("tutorial 4", "alpha neurons"),
    _like("tutorial 5", "loop over a picture", output=lambda result: torch.cat(result, 2)),  # learns by the membranes
    _like("tutorial 6", "convolutions with functional pools"),
    _like("tutorial 7", "nn.Sequential"),
    _like("regression 1", "regression by membranes"),
    _like("regression 2", "recurrent layer"),
    NetworkKind("snnTorch", "population coding", lambda: _perceptron(nn.Identity(), 100), (5, 6), "step"),
    NetworkKind("snnTorch", "spiking autoencoder", Reconstruction, (1, 8, 8), "picture"),
    NetworkKind("snnTorch", "exoplanet hunter", PooledFeatures, (30,), "single step"),
    NetworkKind(
        "snnTorch",
        "forward-forward",
        lambda: nn.Sequential(Normalising(30, 9), Normalising(9, 9)),
        (30,),
        "single step",
    ),
    NetworkKind("snnTorch", "ST-MNIST", _tactile, (2, 10, 10), "step"),
    NetworkKind("snnTorch", "speech commands", lambda: _perceptron(nn.Dropout(0.4), 35), (30,), "step"),
    NetworkKind("snnTorch", "Optuna", Counting, (30,), "picture"),
)
"""One network for each tutorial."""
