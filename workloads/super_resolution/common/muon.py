"""Muon (Jordan et al. 2024): momentum whose singular values are all set to about 1.

Torch's own takes no convolutions, and computes in bfloat16, which most CPUs emulate slowly.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Any

import torch
from torch import Tensor

_MOMENTUM, _ITERATIONS = 0.9, 5
_QUINTIC = 3.4445, -4.7750, 2.0315
_STEP_RMS = 0.2
"""Root mean square of a step at a learning rate of 1. Adam's is about the same, so both can share a rate."""


def orthogonalize(matrix: Tensor) -> Tensor:
    """A matrix with the same singular vectors and singular values near 1, by Newton-Schulz iterations."""
    if matrix.shape[0] > matrix.shape[1]:
        return orthogonalize(matrix.T).T
    a, b, c = _QUINTIC
    x: Tensor = matrix / matrix.norm().clamp_min(1e-20)
    for _ in range(_ITERATIONS):
        gram = x @ x.T
        x = torch.addmm(x, torch.addmm(gram, gram, gram, beta=b, alpha=c), x, beta=a)
    return x


class Muon(torch.optim.Optimizer):
    """An optimizer for the weights of convolutions. For a vector, such as a bias, it normalises the momentum."""

    def __init__(self, weights: Iterable[Tensor] | Iterable[dict[str, Any]], lr: float, weight_decay: float) -> None:
        super().__init__(weights, {"lr": lr, "weight_decay": weight_decay})

    @torch.no_grad()
    def step(self) -> None:  # type: ignore[override]
        """Change all weights that have a gradient."""
        for group in self.param_groups:
            for weight in (weight for weight in group["params"] if weight.grad is not None):
                mean = self.state[weight].setdefault("momentum", torch.zeros_like(weight))
                mean.lerp_(weight.grad, 1 - _MOMENTUM)
                change = orthogonalize(weight.grad.lerp(mean, _MOMENTUM).reshape(len(weight), -1))
                length = group["lr"] * _STEP_RMS * math.sqrt(max(change.shape))
                weight.mul_(1 - group["lr"] * group["weight_decay"]).sub_(change.reshape(weight.shape), alpha=length)
