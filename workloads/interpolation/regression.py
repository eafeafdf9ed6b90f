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

import torch
from torch import Tensor

from workloads.interpolation.matching import Band, find_matches

CAUCHY_SCALE = 2.5
"""A residual of this many times the scale has half the weight."""
_SIMILARITY_SCALE = 75.0
"""A patch whose mean squared difference is larger by this value has 1/e of the weight in the nonlocal mean."""


@dataclass(frozen=True, slots=True)
class RegressionOptions:
    """Options of the regression in one pass. `workloads.interpolation.options` explains the names."""

    radius: int
    matches: int
    ridge: float
    trust: float
    nonlocal_mean: bool
    reweight: bool


def known_pixel_mask(size: int, step: int, phase: tuple[int, int]) -> Tensor:
    """Which pixels (P P,) are known in a patch that is shifted by `phase`."""
    rows, columns = ((torch.arange(size) + p) % step == 0 for p in phase)
    return (rows[:, None] & columns).flatten()


def predict(
    band: Band,
    search_patches: Tensor,
    source_patches: Tensor,
    phase: tuple[int, int],
    selected: Tensor,
    options: RegressionOptions,
) -> tuple[Tensor, Tensor, Tensor]:
    """Predict the missing pixels of one phase.

    Args:
        band: the image in which to search and fit.
        search_patches: (N, P P) all patches of that image.
        source_patches: (N, P P) all patches of the image that predicts. It differs only if the band's image is blurred.
        phase: shift of the matches modulo the step, not (0, 0).
        selected: (C,) numbers of the band's reference patches.
        options: options of the regression.

    Returns:
        Numbers of the predicted pixels (M,), the predictions (C, M), and their mean squared errors (C, 1).
    """
    index, distance = find_matches(band, options.radius, options.matches, [phase], selected)
    known = known_pixel_mask(band.size, band.step, (0, 0))
    missing = known_pixel_mask(band.size, band.step, phase).nonzero()[:, 0]
    reference = search_patches[band.references[selected]]
    mean = reference[:, known].mean(1, keepdim=True)
    ridge = options.ridge * band.size**2 * (distance + 1) / (distance[:, :1] + 1)
    trust = torch.where(known, 1.0, options.trust)
    if not options.trust:
        # Pixels without weight have no part in the fit.
        search_patches, reference, trust = search_patches[:, known], reference[:, known], trust[known]
    start = similarity_weights(distance) if options.nonlocal_mean else torch.zeros_like(distance)
    group, target = search_patches[index] - mean[:, None], reference - mean
    coefficients, error = regress(group, target, start, trust, ridge, reweight=options.reweight)
    values = source_patches[:, missing][index] - mean[:, None]
    return missing, _combine(coefficients, values) + mean, error


def similarity_weights(distance: Tensor) -> Tensor:
    """Weights (C, K) of the nonlocal mean, from mean squared differences (C, K). They add up to 1."""
    return torch.softmax(-distance / _SIMILARITY_SCALE, dim=1)


def regress(
    group: Tensor, target: Tensor, start: Tensor, trust: Tensor, ridge: Tensor, *, reweight: bool
) -> tuple[Tensor, Tensor]:
    """Weighted ridge regression of each target on its group.

    Args:
        group: (C, K, P P), X - m.
        target: (C, P P), x - m.
        start: (C, K), u, the coefficients without evidence.
        trust: (P P,) weights of the pixels.
        ridge: (C, K), lambda.
        reweight: True for a second fit, in which pixels that fitted badly have less weight.

    Returns:
        The coefficients (C, K), and the mean squared residuals with the weights `trust` (C, 1).
    """
    rest = target - _combine(start, group)
    change = _fit(group, rest, trust.expand_as(rest), ridge)
    if reweight:
        change = _fit(group, rest, trust * cauchy_weights(_combine(change, group) - rest, trust), ridge)
    residual = _combine(change, group) - rest
    return start + change, (residual * residual * trust).sum(1, keepdim=True) / trust.sum()


def cauchy_weights(residual: Tensor, trust: Tensor) -> Tensor:
    """Weights 1 / (1 + (e / c s)^2) of residuals e (C, P P). The scale s is their mean size under `trust`, plus 1."""
    scale = (residual.abs() * trust).sum(1, keepdim=True) / trust.sum() + 1.0
    return 1.0 / (1.0 + (residual / (CAUCHY_SCALE * scale)) ** 2)


def _fit(group: Tensor, target: Tensor, weights: Tensor, ridge: Tensor) -> Tensor:
    weighted = group * weights[:, None]
    normal = weighted @ group.transpose(1, 2)
    normal.diagonal(dim1=1, dim2=2).add_(ridge)
    return solve(normal, (weighted @ target[..., None])[..., 0])


def _combine(coefficients: Tensor, group: Tensor) -> Tensor:
    return (coefficients[:, None] @ group)[:, 0]


def solve(matrices: Tensor, right_sides: Tensor) -> Tensor:
    """Solve A x = b for many small, symmetric positive definite matrices A, by elimination without pivoting.

    Libraries factorise one small matrix after the other. Here one elimination runs over all systems together.

    Args:
        matrices: (R, n, n).
        right_sides: (R, n).

    Returns:
        x, (R, n).
    """
    a = matrices.permute(1, 2, 0).contiguous()
    b = right_sides.T.contiguous()
    n = len(b)
    for k in range(n):
        pivot = a[k, k].clone()
        a[k, k:] /= pivot
        b[k] /= pivot
        below = a[k + 1 :, k].clone()
        a[k + 1 :, k + 1 :] -= below[:, None] * a[k, None, k + 1 :]
        b[k + 1 :] -= below * b[k]
    for k in range(n - 2, -1, -1):
        b[k] -= (a[k, k + 1 :] * b[k + 1 :]).sum(0)
    return b.T.contiguous()
