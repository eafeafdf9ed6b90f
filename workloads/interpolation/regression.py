"""Nonlocal linear regression: known pixels of similar patches predict the missing pixels of a patch.

If a similar patch is shifted by a phase of the grid, its known pixels are at places where the reference patch has
missing ones. The coefficients w of the matches X are fitted to the reference patch x, relative to its known mean m.
Pixels of x that are only interpolated have less weight V:

    w = argmin |V^(1/2) (x - m - (X - m) w)|^2 + sum_j lambda_j (w_j - u_j)^2

Here lambda_j = ridge P P (d_j + 1) / (d_1 + 1), with d the mean squared differences from the patch. The penalty pulls w
towards the weights of the nonlocal mean, u ~ exp(-d / 75), not towards zero. Without evidence the prediction is
therefore the nonlocal mean. The prediction m + (X - m) w is used at the pixels that the matches know.

With `reweight`, V is multiplied by Cauchy's 1 / (1 + (e / c s)^2). e is the residual of a first fit and s its scale.
Large residuals then have less influence on the fit.
"""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from workloads.interpolation.linear_systems import Cholesky, combine, gram_matrices
from workloads.interpolation.patches import Floats

CAUCHY_SCALE = 2.5
"""A residual of this many times the scale has half the weight."""
_SIMILARITY_SCALE = 75.0
"""A patch whose mean squared difference is larger by this value has 1/e of the weight in the nonlocal mean."""
_LEAST_EXPONENT = -30.0
"""Smaller weights change nothing, and their products would be subnormal numbers, which are slow."""
_LEAST_PIVOT = 1e-6
"""A match is left out if only this part of its square is new, which rounding would drown. The usual ridge is larger."""


@dataclass(frozen=True, slots=True)
class Regression:
    """The regression of one pass, for M pixels of each patch.

    Attributes:
        trust: (M,) V, the weights of the pixels.
        ridge: lambda of the best match.
        nonlocal_mean: False for u = 0.
        reweight: True for a second fit, in which pixels that fitted badly have less weight.
    """

    trust: Floats
    ridge: float
    nonlocal_mean: bool
    reweight: bool

    def fit(self, target: Floats, group: Floats, distances: Floats) -> tuple[Floats, Floats]:
        """Fit each patch to its matches.

        Args:
            target: (M, C), x - m.
            group: (M, K, C), X - m.
            distances: (K, C), d.

        Returns:
            The coefficients w (K, C), and the mean squared residuals (C,) with the weights `trust`.
        """
        ridge = self.ridge * (distances + 1) / (distances[0] + 1)
        start = similarity_weights(distances) if self.nonlocal_mean else np.zeros_like(distances)
        trust = self.trust[:, None]
        coefficients = solve_ridge(target, group, trust, ridge, start)
        residual = combine(group, coefficients) - target
        if self.reweight:
            coefficients = solve_ridge(target, group, trust * cauchy_weights(residual, trust), ridge, start)
            residual = combine(group, coefficients) - target
        return coefficients, (trust * residual * residual).sum(0) / trust.sum()


def similarity_weights(distances: Floats) -> Floats:
    """Weights (K, C) of the nonlocal mean, from mean squared differences (K, C), the least first. They add up to 1."""
    weights: Floats = np.exp(np.maximum((distances[0] - distances) / _SIMILARITY_SCALE, _LEAST_EXPONENT))
    weights /= weights.sum(0)
    return weights


def solve_ridge(target: Floats, group: Floats, weights: Floats, ridge: Floats, start: Floats) -> Floats:
    """The coefficients w (K, C), from x - m (M, C), X - m (M, K, C), V (M, 1 or C), lambda (K, C) and u (K, C)."""
    root = np.sqrt(weights)
    group = group * root[:, None]
    normal = gram_matrices(group)
    diagonal = np.einsum("kkc->kc", normal)
    diagonal += ridge
    right_sides = np.einsum("pkc,pc->kc", group, target * root) + ridge * start
    factors = Cholesky(normal, _LEAST_PIVOT * diagonal)
    return factors.substitute_back(factors.substitute_forward(right_sides))


def cauchy_weights(residual: Floats, trust: Floats) -> Floats:
    """Weights 1 / (1 + (e / c s)^2) of residuals e (M, C). The scale s is their mean size under `trust`, plus 1."""
    scale = (np.abs(residual) * trust).sum(0) / trust.sum() + 1.0
    weights: Floats = 1.0 / (1.0 + np.square(residual / (CAUCHY_SCALE * scale)))
    return weights
