"""Fits a head to the examples of all sites but one, from a stored linear discriminant and that site's own sums.

A head with more features than examples learns each label by heart, so it agrees with a site whose labels are wrong.
The model does not store the means of its classes, but they follow from its discriminant and its covariance C:

    W = M (C - M'PM + ridge)^-1 / t        with the means M, the shares P, and an unknown temperature t
"""

from __future__ import annotations

from typing import Final

import torch
from torch import Tensor

from workloads.pretrained.statistics import SHRINKAGE, FeatureStatistics, RidgeHead, Sums

_TEMPERATURES: Final = 2 ** torch.linspace(-4, 12, 257, dtype=torch.float64)
_RIDGE_STEPS: Final = 4
_MAX_BIAS_ERROR: Final = 0.02
"""Relative to the biases. The head is no discriminant of the stored covariance if they differ more."""


@torch.no_grad()
def fit_other_sites(statistics: FeatureStatistics, weight: Tensor, bias: Tensor, sums: Sums) -> RidgeHead | None:
    """The ridge regression on the other sites. None if there are none, or if the head is no discriminant of totals.

    Args:
        statistics: those of all sites.
        weight: (classes, F) of the head.
        bias: (classes,) of the head.
        sums: begin with those of step 0 of the site.
    """
    examples, covariance = float(statistics.examples), statistics.restore_covariance()
    own_products, own_sums, own_counts = statistics.standardise_sums(sums)
    present = weight.any(1).cpu()
    others = examples - float(own_counts.sum())
    if others <= 0 or present.sum() < 2:
        return None
    found = _restore_classes(weight.double().cpu()[present], bias.double().cpu()[present], covariance, examples)
    if found is None:
        return None
    class_sums, counts = -own_sums, -own_counts
    class_sums[present] += examples * found[1][:, None] * found[0]
    counts[present] += examples * found[1]
    mean, shares = class_sums.sum(0) / others, counts.clamp_min(0) / others
    covariance = (examples * covariance - own_products) / others - mean.outer(mean)
    covariance.diagonal().add_(statistics.ridge)
    factor, failed = torch.linalg.cholesky_ex(covariance)
    if failed:  # the totals do not have these sums
        return None
    fitted = torch.cholesky_solve((class_sums / others - shares.outer(mean)).T, factor).T
    return RidgeHead(fitted.float(), (shares - fitted @ mean).float(), statistics.ridge)


def _restore_classes(weight: Tensor, bias: Tensor, covariance: Tensor, examples: float) -> tuple[Tensor, Tensor] | None:
    """The means and the shares of the classes. The temperature is the one that explains the biases."""
    shares = torch.linalg.svd(weight.T, full_matrices=False).Vh[-1]  # the means, and so the weights, add up to 0
    shares = shares / shares.sum()
    if not (shares > 0).all():
        return None
    root, between = shares.sqrt(), 0.0
    for _ in range(_RIDGE_STEPS):  # the ridge depends on the variance within classes, and so on the means
        ridge = SHRINKAGE * (float(covariance.trace()) - between) / examples
        mixed = weight @ covariance + ridge * weight
        values, axes = torch.linalg.eigh(root[:, None] * (mixed @ weight.T) * root)
        # The eigenvalues g of the logits at the means solve g + t g^2 = t value
        inverse = 1 / _TEMPERATURES[:, None]
        logits = (inverse.square() / 4 + values.clamp_min(0)).sqrt() - inverse / 2
        offsets = -(logits @ axes.square().T) / shares / 2
        errors = torch.stack([(offsets + prior * inverse - bias).norm(dim=1) for prior in (0, shares.log())]).amin(0)
        best = int(errors.argmin())
        means = (axes / (inverse[best] + logits[best])) @ axes.T @ (root[:, None] * mixed) / root[:, None]
        between = float(shares @ means.square().sum(1))
    return (means, shares) if errors[best] <= _MAX_BIAS_ERROR * bias.norm() else None
