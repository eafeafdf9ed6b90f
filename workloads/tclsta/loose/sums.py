"""The steps of the round of sums, which learn the attention from the classes of whole clips.

step 0       moments of all windows, each under its clip's class    ->  scaling, detector, the mean head
step 1       a histogram of the distances of left-out clips         ->  the threshold of "unknown"
later steps  the sums of each class, weighted by the attention      ->  the next attention head
validation   losses and confidences of left-out clips               ->  the factors on both heads
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple, TypeAlias

import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor

from workloads.pretrained.confidence import CONFIDENCE_SIZE, fit_logit_factor, sum_confidences
from workloads.pretrained.statistics import Sums
from workloads.readers.clips.windows import WINDOWS
from workloads.tclsta.fused.stream_weights import LOSS_SUMS_SIZE, OCTAVES, fit_stream_weights, sum_losses
from workloads.tclsta.loose.model import HEADS, WindowClassifier, standardise
from workloads.tclsta.loose.windows import compute_attention, count_prediction_windows

FIRST_WEIGHTED_STEP: Final = 2
_MEAN_FACTORS: Final = (OCTAVES[:, 1] - OCTAVES[:, 0]).mul(3).round().unique().div(3).exp2()
"""The ratios of the pairs between which `fit_stream_weights` chooses."""
VALIDATION_SIZE: Final = LOSS_SUMS_SIZE + len(_MEAN_FACTORS) * CONFIDENCE_SIZE


class Clip(NamedTuple):
    """The features of a clip's windows (W, F), and its class."""

    features: Tensor
    label: int


Groups: TypeAlias = Iterable[Sequence[Clip]]
"""The clips of a group resemble each other, so they are left out together."""


def list_sizes(model: WindowClassifier) -> list[int]:
    """See `SumsMethod`."""
    return [*model.statistics.sum_sizes, *[model.statistics.weighted_size] * (HEADS - 1)]


@torch.no_grad()
def compute_sums(model: WindowClassifier, step: int, groups: Groups) -> Sums:
    """A worker's sums."""
    statistics = model.statistics
    clips = (clip for group in groups for clip in group)
    if step == 0:
        return statistics.compute_sums(0, ((x, torch.full((len(x),), label)) for x, label in clips))
    if step == 1:
        histogram = torch.zeros(statistics.sum_sizes[1], dtype=torch.int64)
        for part in _divide_for_validation(model, groups):
            _, distances = _leave_out(model, part, torch.empty(sum(len(x) for x, _ in part), 0))
            histogram += statistics.count_distances(
                torch.stack([one.mean() for one in _split_by_clip(distances, part)])
            )
        return histogram.numpy()
    head = step - FIRST_WEIGHTED_STEP
    return statistics.sum_weighted((*clip, weigh_windows(model, clip, head)) for clip in clips)


def apply_totals(model: WindowClassifier, step: int, totals: Sums, *, is_trained: bool = False) -> None:
    """See `SumsMethod`."""
    if step >= FIRST_WEIGHTED_STEP:
        number = 1 + step - FIRST_WEIGHTED_STEP
        model.load_head(number, model.statistics.fit_weighted(totals), on_trained_stages=is_trained)
    elif head := model.statistics.apply_totals(step, totals, tune_ridge=False):
        model.load_head(0, head, on_trained_stages=is_trained)


def weigh_windows(model: WindowClassifier, clip: Clip, head: int) -> Tensor:
    """The attention (W,) of a training clip, by a head's scores for its true class."""
    return compute_attention(_compute_centred_scores(model, clip.features, head)[:, clip.label])


def _compute_centred_scores(model: WindowClassifier, features: Tensor, head: int) -> Tensor:
    standardised: Tensor = model.statistics(features.to(model.statistics.mean.device))
    return standardised.cpu() @ model.ridge_weights[:, head].T


def _divide_for_validation(model: WindowClassifier, groups: Groups) -> Iterator[Sequence[Clip]]:
    """A group that has most windows of a class is left out clip by clip, because the others hardly teach it."""
    totals = (model.ridge_biases[:, 0] * model.statistics.examples.cpu() / len(WINDOWS)).round()
    for group in groups:
        counts = _label_windows(group).bincount(minlength=len(totals)) // len(WINDOWS)
        if (2 * counts > totals).any():
            yield from ([clip] for clip in group)
        else:
            yield group


def _leave_out(model: WindowClassifier, clips: Sequence[Clip], residuals: Tensor) -> tuple[Tensor, Tensor]:
    """`FeatureStatistics.leave_groups_out` for one group."""
    features = torch.cat([clip.features for clip in clips]).to(model.statistics.mean.device)
    return model.statistics.leave_groups_out([features], [residuals])


def _label_windows(clips: Sequence[Clip]) -> Tensor:
    return torch.cat([torch.full((len(x),), label) for x, label in clips])


def _split_by_clip(rows: Tensor, clips: Sequence[Clip]) -> list[Tensor]:
    """From a row for each window of these clips, each clip's rows for the windows of a prediction."""
    return [own[: count_prediction_windows(len(own))] for own in torch.split(rows, [len(x) for x, _ in clips])]


@torch.no_grad()
def compute_validation_sums(model: WindowClassifier, groups: Groups) -> Sums:
    """A worker's sums for `apply_validation`."""
    parts = [_predict_left_out(model, part) for part in _divide_for_validation(model, groups)]
    if not parts:
        return np.zeros(VALIDATION_SIZE, np.int64)
    attended, mean, labels = map(torch.cat, zip(*parts, strict=True))
    confidences = [sum_confidences(attended + factor * mean, labels) for factor in _MEAN_FACTORS]
    return np.concatenate([sum_losses(attended, mean, labels), *confidences])


def _predict_left_out(model: WindowClassifier, clips: Sequence[Clip]) -> tuple[Tensor, Tensor, Tensor]:
    """The logits of both heads, had they been fitted without these clips, and the clips' classes."""
    heads = (HEADS - 1, 0)
    labels = torch.tensor([clip.label for clip in clips])
    attention = torch.cat([weigh_windows(model, clip, HEADS - 2) for clip in clips])
    weights = torch.stack([attention, torch.ones_like(attention)], 1)
    classes = F.one_hot(_label_windows(clips), model.statistics.classes)
    targets = weights[..., None] * classes[:, None] - model.ridge_biases[:, heads].T
    fitted = [torch.stack([_compute_centred_scores(model, x, head) for head in heads], 1) for x, _ in clips]
    errors, _ = _leave_out(model, clips, (targets - torch.cat(fitted)).flatten(1))
    scores = standardise(targets - errors.view_as(targets), model.deviations[:, heads].T)
    by_clip = _split_by_clip(scores, clips)
    attended = torch.cat([model.pool(own[None, :, 0]) for own in by_clip])
    return attended, torch.stack([own[:, 1].mean(0) for own in by_clip]), labels


@torch.no_grad()
def apply_validation(model: WindowClassifier, totals: Sums) -> None:
    """The least loss chooses the ratio of the heads. Their common factor makes the confidence equal the accuracy."""
    losses, confidences = np.split(totals, [LOSS_SUMS_SIZE])
    attention_weight, mean_weight = fit_stream_weights(losses)
    nearest = int((_MEAN_FACTORS - mean_weight / attention_weight).abs().argmin())
    factor = fit_logit_factor(confidences.reshape(-1, CONFIDENCE_SIZE)[nearest])
    model.head_factors.copy_(factor * torch.tensor([1.0, _MEAN_FACTORS[nearest]]))
