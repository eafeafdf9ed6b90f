"""The windows of a clip, and the attention that they get."""

from __future__ import annotations

from typing import Final

import torch
import torch.nn.functional as F
from torch import Tensor

PARTS: Final = 12
"""A window begins and ends at one of so many equal parts of its clip."""
_PREDICTION_STARTS: Final = {12: (0,), 6: (0, 6), 3: (1, 3, 5, 7, 8), 2: (0, 2, 4, 6, 8, 10)}
_OTHER_STARTS: Final = {6: (3,), 4: (0, 2, 4, 6, 8), 3: (0, 2, 4, 6, 9), 2: (1, 3, 5, 7, 9)}
WINDOWS: Final = tuple(
    (start, start + length)
    for starts_by_length in (_PREDICTION_STARTS, _OTHER_STARTS)
    for length, starts in starts_by_length.items()
    for start in starts
)
"""The first part of each window, and the one after its last. The sums have all windows."""
PREDICTION_WINDOWS: Final = sum(map(len, _PREDICTION_STARTS.values()))
"""A prediction has only the first so many, because each window costs a pass through the backbone."""
_MIN_IOU, _FULL_IOU = 0.3, 0.8
_SHARPNESS: Final = 2.0
"""The factor on a clip's scores before the softmax, in units of their standard deviation."""


def compute_overlaps(count: int) -> Tensor:
    """(count, count) for the first windows: 0 for two that share little time, and 1 for two that share most."""
    starts, ends = torch.tensor(WINDOWS[:count], dtype=torch.float32).T
    shared = (torch.minimum(ends[:, None], ends) - torch.maximum(starts[:, None], starts)).clamp_min(0)
    lengths = ends - starts
    return convert_iou(shared / (lengths[:, None] + lengths - shared))


def convert_iou(iou: Tensor) -> Tensor:
    """The overlap of `compute_overlaps`, from the intersection over the union."""
    return ((iou - _MIN_IOU) / (_FULL_IOU - _MIN_IOU)).clamp(0, 1)


def create_smoothing(count: int) -> Tensor:
    """(count, count): averages a window's scores with those of the windows that overlap it."""
    return F.normalize(compute_overlaps(count), p=1, dim=1)


def compute_attention(scores: Tensor) -> Tensor:
    """The weights (W,) of a clip's first windows, from their scores for one class. The largest is 1."""
    shares = (_SHARPNESS * scores / scores.std().clamp_min(1e-12)).softmax(0)
    weights = shares @ compute_overlaps(len(scores))
    return weights / weights.max()


def spread_over_parts(weights: Tensor) -> Tensor:
    """(PARTS,): each window divides its weight between its parts."""
    parts = torch.zeros(PARTS)
    for (start, end), weight in zip(WINDOWS, weights.tolist(), strict=False):
        parts[start:end] += weight / (end - start)
    return parts
