"""The windows of a clip, and the attention that they get.

A clip's movement is divided into spans of equal length, and each span has the same windows. An axis W has the first
window of all spans, then the second, and so on.
"""

from __future__ import annotations

from typing import Final

import torch
import torch.nn.functional as F
from torch import Tensor

from workloads.readers.clips.windows import PARTS, PREDICTION_WINDOWS, WINDOWS

_MIN_IOU, _FULL_IOU = 0.3, 0.8
_SHARPNESS: Final = 2.0
"""The factor on a clip's scores before the softmax, in units of their standard deviation."""


def count_prediction_windows(training_windows: int) -> int:
    """How many of a training clip's windows a prediction has."""
    return training_windows // len(WINDOWS) * PREDICTION_WINDOWS


def compute_overlaps(count: int, spans: int) -> Tensor:
    """(W, W) for the first `count` windows of each span: 0 if two share little time, and 1 if they share most."""
    windows = [(start + span * PARTS, end + span * PARTS) for start, end in WINDOWS[:count] for span in range(spans)]
    starts, ends = torch.tensor(windows, dtype=torch.float32).T
    shared = (torch.minimum(ends[:, None], ends) - torch.maximum(starts[:, None], starts)).clamp_min(0)
    lengths = ends - starts
    return convert_iou(shared / (lengths[:, None] + lengths - shared))


def convert_iou(iou: Tensor) -> Tensor:
    """The overlap of `compute_overlaps`, from the intersection over the union."""
    return ((iou - _MIN_IOU) / (_FULL_IOU - _MIN_IOU)).clamp(0, 1)


def create_smoothing(count: int, spans: int) -> Tensor:
    """(W, W): averages a window's scores with those of the windows that overlap it."""
    return F.normalize(compute_overlaps(count, spans), p=1, dim=1)


def compute_attention(scores: Tensor, span_windows: int = len(WINDOWS)) -> Tensor:
    """The weights (W,) of a clip's windows, from their scores for one class. The largest is 1."""
    shares = (_SHARPNESS * scores / scores.std().clamp_min(1e-12)).softmax(0)
    weights = shares @ compute_overlaps(span_windows, len(scores) // span_windows)
    return weights / weights.max()


def spread_over_parts(weights: Tensor) -> Tensor:
    """(spans PARTS,): each window of a prediction divides its weight between its parts."""
    parts = torch.zeros(len(weights) // PREDICTION_WINDOWS, PARTS)
    for (start, end), by_span in zip(WINDOWS, weights.view(PREDICTION_WINDOWS, -1, 1), strict=False):
        parts[:, start:end] += by_span / (end - start)
    return parts.flatten()
