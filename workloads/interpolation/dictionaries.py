"""Dictionaries for patches: the axes of a group of similar patches, and sparse codes in them.

A group of n patches minus their mean has at most n - 1 axes. They are its Gram-Schmidt basis, in the order of
similarity. The principal axes span the same space and give the same PSNR, but take longer than all other steps
together. Let Phi be the axes, x the patch, and m the mean of the group, weighted by similarity. The patch then becomes

    m + Phi a,   a = argmin |V^(1/2) (x - m - Phi a)|^2 / 2 + sum_j t_j |a_j|,   t_j = threshold / (deviation_j + 0.3)

Without weights V this is soft thresholding of Phi^T (x - m). With weights, the code is thresholded, weighted again by
the residual, and thresholded again.
"""

from __future__ import annotations

from typing import TypeVar

import numpy as np
from torch import Tensor

from workloads.interpolation.linear_systems import Cholesky, combine, gram_matrices
from workloads.interpolation.patches import Floats
from workloads.interpolation.regression import cauchy_weights, similarity_weights

_DEVIATION_OFFSET = 0.3
"""Added to the deviation of a code, so that codes that never vary do not get an infinite threshold."""
_LEAST_PIVOT = 1e-5
"""An axis needs this part of the group's sum of squares. Rounding would decide the direction of a smaller one."""
_LEAST_SUM_OF_SQUARES = 1.0
"""In squared grey levels. A group that varies less does so by rounding."""

_Array = TypeVar("_Array", Tensor, Floats)


class GroupDictionaries:
    """The orthonormal axes of groups of patches (P P, n, C), which are overwritten.

    Attributes:
        deviations: (n - 1, C) of the group along each axis. They are zero for axes that a group lacks.
    """

    def __init__(self, group: Floats) -> None:
        group -= group.mean(1, keepdims=True)
        self._patches = group[:, :-1]  # the last one is minus the sum of the others
        gram = gram_matrices(self._patches)
        self._factors = Cholesky(gram, _LEAST_PIVOT * np.maximum(np.trace(gram), _LEAST_SUM_OF_SQUARES))
        codes = self._factors.upper
        self.deviations: Floats = np.sqrt((np.einsum("ikc,ikc->ic", codes, codes) + codes.sum(1) ** 2) / group.shape[1])

    def encode(self, patches: Floats) -> Floats:
        """The coordinates (n - 1, C) of patches (P P, C)."""
        return self._factors.substitute_forward(np.einsum("pkc,pc->kc", self._patches, patches))

    def decode(self, codes: Floats) -> Floats:
        """The patches (P P, C) that have these coordinates."""
        return combine(self._patches, self._factors.substitute_back(codes))


def soft_threshold(codes: _Array, thresholds: _Array) -> _Array:
    """Soft thresholding: each code moves towards zero by its threshold, but not past zero."""
    shrunk: _Array = codes - codes.clip(-thresholds, thresholds)
    return shrunk


def code_thresholds(deviations: _Array, threshold: float) -> _Array:
    """The threshold of each code. It is higher for codes that vary less in the group."""
    return threshold / (deviations + _DEVIATION_OFFSET)


def group_mean(group: Floats, distances: Floats, *, nonlocal_mean: bool) -> Floats:
    """The mean (P P, C) of groups (P P, n, C), weighted by the similarity of the patches or plain."""
    return combine(group, similarity_weights(distances if nonlocal_mean else np.zeros_like(distances)))


def denoise(patches: Floats, group: Floats, mean: Floats, threshold: float, *, reweight: bool) -> Floats:
    """Encode patches (P P, C) around `mean` in the dictionaries of their groups, which are overwritten, and decode."""
    axes = GroupDictionaries(group)
    limits = code_thresholds(axes.deviations, threshold)
    difference = patches - mean
    decoded = axes.decode(soft_threshold(axes.encode(difference), limits))
    if reweight:
        # A step of proximal gradient descent from the first code. Pixels that fit badly get less weight.
        residual = difference - decoded
        reweighted = decoded + residual * cauchy_weights(residual, np.ones_like(residual[:, :1]))
        decoded = axes.decode(soft_threshold(axes.encode(reweighted), limits))
    return mean + decoded
