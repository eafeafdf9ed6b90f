"""The interface of a contestant, which makes training steps."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Protocol

import torch
from torch import Tensor, nn
from torch.optim import Optimizer

MakeOptimizer = Callable[[Iterable[nn.Parameter]], Optimizer]


def sgd(parameters: Iterable[nn.Parameter]) -> Optimizer:
    """The optimizer of all measured steps."""
    return torch.optim.SGD(parameters, lr=1e-3, momentum=0.9)


@dataclass(frozen=True, slots=True)
class Activity:
    """Activity of a network in one step.

    Attributes:
        rates: fraction of neurons and time steps with a spike, by layer; empty for the readout.
        densities: fraction of the gradients of the synapses' output that are not zero, by layer.
    """

    rates: dict[str, float]
    densities: dict[str, float]


class Trainer(Protocol):
    """A network in a library, with its optimizer."""

    @property
    def model(self) -> nn.Module:
        """The network."""

    def forward(self, inputs: Tensor) -> Tensor:
        """Turn inputs (T, B, C, H, W) into logits (B, classes)."""

    def step(self, inputs: Tensor, targets: Tensor) -> None:
        """Make a training step with the mean cross-entropy: forward, backward and update."""

    def observe(self, inputs: Tensor, targets: Tensor) -> Activity:
        """Make a step and measure its activity. This step must not be timed."""
