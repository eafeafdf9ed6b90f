"""Dictionaries for patches with too few similar ones: principal axes of classes of patches from other images.

The class of a patch is the direction of its gradient, or "no direction". The rule is fixed, so that the statistics of
the classes can be added over images and workers. They are sums of z z^T over patches x minus their mean, with z = (x,
1). This gives one matrix per class with the second moments, the sums and the number of patches.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass

import numpy as np
import numpy.typing as npt
import torch
from torch import Tensor

from workloads.interpolation import dictionaries
from workloads.interpolation.patches import Floats

DIRECTIONS = 8
"""Number of classes by direction of the gradient, from 0 to 180 degrees. One more class has no clear direction."""
CLASSES = DIRECTIONS + 1
_MIN_COHERENCE = 0.25
"""A direction is clear from this coherence (l1 - l2) / (l1 + l2) of the structure tensor."""
_MAX_SIMILAR_DISTANCE = 400.0
"""From this mean squared difference on, a match does not count as similar."""
_MIN_MATCHES = 4
"""Least number of similar matches. With fewer, a patch uses the prior."""

Coder = Callable[[Tensor, Tensor, Tensor, Tensor], Tensor]
"""A function that computes the codes (B, m). Its arguments are the orthonormal rows of a dictionary (m, d), patches (B,
d), and the thresholds (m,) and deviations (m,) of the codes."""


def encode_closed_form(rows: Tensor, patches: Tensor, thresholds: Tensor, _deviations: Tensor) -> Tensor:
    """Codes in an orthonormal dictionary: soft thresholding."""
    return dictionaries.soft_threshold(patches @ rows.T, thresholds)


def classify(patches: Tensor) -> Tensor:
    """The class (B,) of each patch (B, P P), from 0. The last class has no clear direction."""
    size = math.isqrt(patches.shape[1])
    square = patches.unflatten(1, (size, size))
    dy = (square[:, 1:, :-1] + square[:, 1:, 1:] - square[:, :-1, :-1] - square[:, :-1, 1:]).flatten(1) / 2
    dx = (square[:, :-1, 1:] + square[:, 1:, 1:] - square[:, :-1, :-1] - square[:, 1:, :-1]).flatten(1) / 2
    yy, xx, xy = (dy * dy).sum(1), (dx * dx).sum(1), (dx * dy).sum(1)
    coherence = torch.hypot(xx - yy, 2 * xy) / (xx + yy).clamp(min=1e-6)
    angle = torch.atan2(2 * xy, xx - yy) / 2 % math.pi
    direction = (angle * (DIRECTIONS / math.pi)).round().long() % DIRECTIONS
    return torch.where(coherence >= _MIN_COHERENCE, direction, DIRECTIONS)


@dataclass(frozen=True)
class Prior:
    """One dictionary per class of patches.

    Attributes:
        rows: orthonormal axes (CLASSES, P P, P P), the smallest first.
        deviations: deviations of the codes (CLASSES, P P).
        coder: function that computes the codes.
        everywhere: True to use the prior for all patches, not only for those with too few similar ones.
    """

    rows: Tensor
    deviations: Tensor
    coder: Coder = encode_closed_form
    everywhere: bool = False

    @classmethod
    def from_moments(cls, moments: Tensor, coder: Coder = encode_closed_form, *, everywhere: bool = False) -> Prior:
        """Make a prior from statistics (CLASSES, P P + 1, P P + 1), which are sums or means of z z^T.

        A class with fewer than 1/1000 of all patches gets the dictionary of all classes together.
        """
        moments = (moments + moments.transpose(1, 2)) / 2
        total = moments.sum(0)
        rare = moments[:, -1, -1] < 1e-3 * total[-1, -1].clamp(min=1e-12)
        moments = torch.where(rare[:, None, None], total, moments)
        count = moments[:, -1, -1].clamp(min=1e-12)
        mean = moments[:, :-1, -1] / count[:, None]
        covariance = moments[:, :-1, :-1] / count[:, None, None] - mean[:, :, None] * mean[:, None]
        values, vectors = torch.linalg.eigh(covariance.double())
        return cls(vectors.transpose(1, 2).float(), values.clamp(min=0).sqrt().float(), coder, everywhere)

    @property
    def size(self) -> int:
        """Side of the patches."""
        return math.isqrt(self.rows.shape[1])

    def applies_to(self, distances: Floats) -> npt.NDArray[np.bool_]:
        """For which patches (C,) to use this prior, from the distances of their matches (n, C)."""
        has_few: npt.NDArray[np.bool_] = (distances < _MAX_SIMILAR_DISTANCE).sum(0) < _MIN_MATCHES
        return has_few | self.everywhere

    def denoise(self, patches: Tensor, threshold: float) -> Tensor:
        """Encode patches (B, P P) around their means in the dictionaries of their classes, and decode."""
        means = patches.mean(1, keepdim=True)
        classes = classify(patches)
        decoded = torch.zeros_like(patches)
        for patch_class in classes.unique().tolist():
            members = (classes == patch_class).nonzero()[:, 0]
            thresholds = dictionaries.code_thresholds(self.deviations[patch_class], threshold)
            codes = self.coder(
                self.rows[patch_class], (patches - means)[members], thresholds, self.deviations[patch_class]
            )
            decoded[members] = codes @ self.rows[patch_class]
        return decoded + means


def augment_patches(patches: Tensor) -> Tensor:
    """The vectors z (B, P P + 1) of patches (B, P P)."""
    centred = patches - patches.mean(1, keepdim=True)
    return torch.cat([centred, torch.ones(len(patches), 1)], dim=1)
