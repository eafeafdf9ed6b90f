"""Muon (Jordan et al. 2024): momentum whose singular values are all set to about 1.

Torch's own takes no convolutions, and computes in bfloat16, which most CPUs emulate slowly.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Any

import torch
from torch import Tensor

_MOMENTUM, _ITERATIONS = 0.9, 5
_QUINTIC = 3.4445, -4.7750, 2.0315
_BATCH = 8
"""So many weights of one shape are orthogonalised together. More would not fit the cache."""
_STEP_RMS = 0.2
"""Root mean square of a step at a learning rate of 1. Adam's is about the same, so both can share a rate."""


def orthogonalize(matrix: Tensor) -> Tensor:
    """Matrices (..., M, N) with the same singular vectors and singular values near 1, by Newton-Schulz iterations.

    Each iteration multiplies by a polynomial of the Gram matrix. That is small, so the factors are multiplied first.
    """
    if matrix.shape[-2] > matrix.shape[-1]:
        return orthogonalize(matrix.mT).mT
    x = matrix.reshape(-1, *matrix.shape[-2:])
    x = x / torch.linalg.vector_norm(x, dim=(1, 2), keepdim=True).clamp_min(1e-20)
    gram = x @ x.mT
    product = factor = _evaluate_quintic(gram)
    for _ in range(_ITERATIONS - 1):
        gram = factor @ gram @ factor
        factor = _evaluate_quintic(gram)
        product = factor @ product
    orthogonal: Tensor = product @ x
    return orthogonal.view(matrix.shape)


def _evaluate_quintic(gram: Tensor) -> Tensor:
    a, b, c = _QUINTIC
    factor = torch.baddbmm(gram, gram, gram, beta=b, alpha=c)
    factor.diagonal(dim1=1, dim2=2).add_(a)
    return factor


class Muon(torch.optim.Optimizer):
    """An optimizer for the weights of convolutions. For a vector, such as a bias, it normalises the momentum."""

    def __init__(self, weights: Iterable[Tensor] | Iterable[dict[str, Any]], lr: float, weight_decay: float) -> None:
        super().__init__(weights, {"lr": lr, "weight_decay": weight_decay})

    @torch.no_grad()
    def step(self) -> None:  # type: ignore[override]
        """Change all weights that have a gradient."""
        for group in self.param_groups:
            by_shape: dict[torch.Size, list[Tensor]] = defaultdict(list)
            for weight in group["params"]:
                if weight.grad is not None:
                    by_shape[weight.shape].append(weight)
            for weights in by_shape.values():
                for first in range(0, len(weights), _BATCH):
                    self._update(weights[first : first + _BATCH], group["lr"], group["weight_decay"])

    def _update(self, weights: Sequence[Tensor], lr: float, weight_decay: float) -> None:
        """The weights have one shape."""
        directions = weights[0].new_empty(len(weights), *weights[0].shape)
        for weight, direction in zip(weights, directions, strict=True):
            assert weight.grad is not None
            if not self.state[weight]:
                self.state[weight]["momentum"] = torch.zeros_like(weight)
            mean = self.state[weight]["momentum"].lerp_(weight.grad, 1 - _MOMENTUM)
            torch.lerp(weight.grad, mean, _MOMENTUM, out=direction)
        changes = orthogonalize(directions.view(len(weights), len(weights[0]), -1))
        length = lr * _STEP_RMS * math.sqrt(max(changes.shape[1:]))
        for weight, change in zip(weights, changes, strict=True):
            if weight_decay:
                weight.mul_(1 - lr * weight_decay)
            weight.sub_(change.reshape(weight.shape), alpha=length)
