"""Dictionaries for patches: the principal axes of a group of similar patches, and sparse codes in them.

A group (n, P P) minus its mean has at most n - 1 axes. They are computed from its n x n Gram matrix. Let Phi be the
axes, x the patch, and m the mean of the group, weighted by similarity. The patch then becomes

    m + Phi a,   a = argmin |V^(1/2) (x - m - Phi a)|^2 / 2 + sum_j t_j |a_j|,   t_j = threshold / (deviation_j + 0.3)

Without weights V this is soft thresholding of Phi^T (x - m). With weights, the code is thresholded, weighted again by
the residual, and thresholded again.
"""

from __future__ import annotations

import torch
from torch import Tensor

from workloads.interpolation.regression import cauchy_weights, similarity_weights

_DEVIATION_OFFSET = 0.3
"""Added to the deviation of a code, so that codes that never vary do not get an infinite threshold."""


def principal_axes(group: Tensor) -> tuple[Tensor, Tensor]:
    """Principal axes of groups of patches.

    Args:
        group: (C, n, P P).

    Returns:
        Orthonormal rows (C, n, P P), the smallest axis first, and the deviations along them (C, n). Rows are zero if
        the group does not vary along them.
    """
    centred = group - group.mean(1, keepdim=True)
    # In float32, MKL on Intel processors gives NaN or does not converge for some groups of repeated patches.
    gram = (centred @ centred.transpose(1, 2)).double()
    values, vectors = (part.to(group.dtype) for part in torch.linalg.eigh(gram))
    present = values > 1e-5 * values[:, -1:].clamp(min=1e-3)
    scale = torch.where(present, values.clamp(min=1e-12).rsqrt(), 0.0)
    deviations = torch.where(present, (values / group.shape[1]).clamp(min=0).sqrt(), 0.0)
    return scale[..., None] * (vectors.transpose(1, 2) @ centred), deviations


def soft_threshold(codes: Tensor, thresholds: Tensor) -> Tensor:
    """Soft thresholding: each code moves towards zero by its threshold, but not past zero."""
    return codes.sign() * (codes.abs() - thresholds).clamp(min=0)


def code_thresholds(deviations: Tensor, threshold: float) -> Tensor:
    """The threshold of each code. It is higher for codes that vary less in the group."""
    return threshold / (deviations + _DEVIATION_OFFSET)


def group_mean(group: Tensor, distance: Tensor, *, nonlocal_mean: bool) -> Tensor:
    """The mean (C, P P) of groups (C, n, P P), weighted by the similarity of the patches or plain."""
    if not nonlocal_mean:
        return group.mean(1)
    return (similarity_weights(distance)[:, None] @ group)[:, 0]


def denoise(patch: Tensor, group: Tensor, mean: Tensor, threshold: float, *, reweight: bool) -> Tensor:
    """Encode patches (C, P P) around `mean` (C, P P) in the dictionaries of their groups (C, n, P P), and decode."""
    rows, deviations = principal_axes(group)
    limits = code_thresholds(deviations, threshold)
    difference = patch - mean
    decoded = _decode(rows, soft_threshold(_encode(rows, difference), limits))
    if reweight:
        # A step of proximal gradient descent from the first code. Pixels that fit badly get less weight.
        residual = difference - decoded
        reweighted = decoded + residual * cauchy_weights(residual, torch.ones_like(residual[0]))
        decoded = _decode(rows, soft_threshold(_encode(rows, reweighted), limits))
    return mean + decoded


def _encode(rows: Tensor, patch: Tensor) -> Tensor:
    return (rows @ patch[..., None])[..., 0]


def _decode(rows: Tensor, codes: Tensor) -> Tensor:
    return (codes[:, None] @ rows)[:, 0]
