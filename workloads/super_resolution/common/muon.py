"""Muon (Jordan et al. 2024): momentum whose singular values are all set to about 1.

Torch's own takes no convolutions, and computes in bfloat16, which most CPUs emulate slowly.
"""

from __future__ import annotations

import functools
import math
from collections import defaultdict
from collections.abc import Iterable
from typing import Any

import torch
from torch import Tensor

from neuro_engine.replay.updates import UpdateGraph
from neuro_engine.threads import map_on_threads

_MOMENTUM, _ITERATIONS = 0.9, 5
_QUINTIC = 3.4445, -4.7750, 2.0315
_BATCH = 12
"""So many Gram matrices of one size are iterated together, on one thread. More would not fit the cache."""
_STEP_RMS = 0.2
"""Root mean square of a step at a learning rate of 1. Adam's is about the same, so both can share a rate."""
_MIN_NORM = 1e-18


def _find_factors(gram: Tensor) -> Tensor:
    """From the Gram matrices (B, M, M) of matrices X, the factors F with which F X has singular values near 1.

    Each Newton-Schulz iteration multiplies X by a polynomial of its Gram matrix. That is small, so the polynomials are
    multiplied first.
    """
    inverse_norm = gram.diagonal(dim1=1, dim2=2).sum(1).clamp_min_(_MIN_NORM**2).rsqrt_().view(-1, 1, 1)
    gram = gram * inverse_norm.square()
    product = factor = _evaluate_quintic(gram)
    for _ in range(_ITERATIONS - 1):
        gram = factor.bmm(gram).bmm(factor)
        factor = _evaluate_quintic(gram)
        product = factor.bmm(product)
    return product.mul_(inverse_norm)


def _evaluate_quintic(gram: Tensor) -> Tensor:
    a, b, c = _QUINTIC
    factor = torch.baddbmm(gram, gram, gram, beta=b, alpha=c)
    factor.diagonal(dim1=1, dim2=2).add_(a)
    return factor


@functools.cache
def _find_vector_length() -> float:
    """The singular value that the iterations give a matrix of one row."""
    return float(_find_factors(torch.ones(1, 1, 1, dtype=torch.float64, device="cpu")))


def _measure_gram_side(weight: Tensor) -> int:
    rows = weight.shape[0]
    return min(rows, weight.numel() // rows)


def _as_wide_matrix(x: Tensor) -> Tensor:
    """A row for each output, or the transpose if that has fewer rows. It is a view if `x` is contiguous."""
    matrix = x.flatten(1)
    rows, columns = matrix.shape
    return matrix if rows <= columns else matrix.mT


class Muon(torch.optim.Optimizer):
    """An optimizer for the weights of convolutions. For a vector, such as a bias, it normalises the momentum."""

    def __init__(self, weights: Iterable[Tensor] | Iterable[dict[str, Any]], lr: float, weight_decay: float) -> None:
        super().__init__(weights, {"lr": lr, "weight_decay": weight_decay})
        self.graph = UpdateGraph()

    @torch.no_grad()
    def step(self) -> None:  # type: ignore[override]
        """Change all weights that have a gradient."""
        self.graph.run(self, self._update)

    def _update(self) -> None:
        for group in self.param_groups:
            rate, kept = group["lr"] * _STEP_RMS, 1 - group["lr"] * group["weight_decay"]
            by_side: dict[int, list[Tensor]] = defaultdict(list)
            for weight in group["params"]:
                if weight.grad is not None:
                    by_side[_measure_gram_side(weight)].append(weight)
            if vectors := by_side.pop(1, None):
                self._update_vectors(vectors, rate, kept)
            batches = [of[first : first + _BATCH] for of in by_side.values() for first in range(0, len(of), _BATCH)]
            update = functools.partial(self._update_matrices, rate=rate, kept=kept)
            if all(batch[0].is_cpu for batch in batches):
                map_on_threads(update, batches)
            else:  # another thread would have another stream
                list(map(update, batches))

    def _advance(self, weight: Tensor) -> Tensor:
        """Add the gradient to a weight's momentum. Returns Nesterov's direction."""
        grad, state = weight.grad, self.state[weight]
        assert grad is not None
        if not state:
            state["momentum"] = torch.zeros_like(weight)
        return grad.lerp(state["momentum"].lerp_(grad, 1 - _MOMENTUM), _MOMENTUM)

    def _update_vectors(self, vectors: list[Tensor], rate: float, kept: float) -> None:
        directions = [self._advance(vector) for vector in vectors]
        norms = torch.stack(torch._foreach_norm(directions)).clamp_min_(_MIN_NORM).unbind()
        lengths = [-rate * _find_vector_length() * math.sqrt(vector.numel()) for vector in vectors]
        if kept != 1:
            torch._foreach_mul_(vectors, kept)
        torch._foreach_addcdiv_(vectors, directions, norms, lengths)

    def _update_matrices(self, weights: list[Tensor], rate: float, kept: float) -> None:
        """Their Gram matrices have one side. Each direction is multiplied while it is in the cache."""
        side = _measure_gram_side(weights[0])
        grams = weights[0].new_empty(len(weights), side, side)
        directions = []
        for weight, gram in zip(weights, grams.unbind(), strict=True):
            directions.append(direction := _as_wide_matrix(self._advance(weight)))
            torch.mm(direction, direction.mT, out=gram)
        for weight, factor, direction in zip(weights, _find_factors(grams).unbind(), directions, strict=True):
            changed = weight.contiguous()
            _as_wide_matrix(changed).addmm_(factor, direction, beta=kept, alpha=-rate * math.sqrt(direction.shape[1]))
            if changed is not weight:
                weight.copy_(changed)
