"""Decides whether a video gets a timeline and how long its windows are, and joins windows with the same answer.

A run stores the length of its clips as the metric `video/clip-s`: the median of up to 16 held-out videos, averaged over
the workers. Windows do not overlap.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from neurofed import metrics
from neurofed.errors import ConfigError
from workloads.prediction import Prediction

MIN_WINDOW_S: Final = 0.1


def read_clip_s(scores: Mapping[str, float]) -> float | None:
    """The usual length of a model's clips, to two digits, from its scores. None if they do not have it."""
    clip_s = scores.get(metrics.CLIP_S, 0.0)
    return max(MIN_WINDOW_S, float(f"{clip_s:.2g}")) if 0 < clip_s < math.inf else None


def check_window(window_s: float | None) -> None:
    """Raise `ConfigError` unless this is None or a length that a window can have."""
    if window_s is not None and not window_s >= MIN_WINDOW_S:
        raise ConfigError(f"window_s: expected at least {MIN_WINDOW_S} seconds, got {window_s}")


def join_windows(first: Prediction, second: Prediction) -> Prediction | None:
    """Two neighbouring windows as one, or None if their answers differ or a pause lies between them.

    Confidences are means over time, and costs are sums. All unknown windows have the same answer.
    """
    if first.start_s is None or second.start_s is None or second.end_s is None or first.unknown != second.unknown:
        return None
    if first.end_s != second.start_s or first.is_still != second.is_still:
        return None
    if first.caption != second.caption or (first.label != second.label and not first.unknown):
        return None
    share = (second.end_s - second.start_s) / (second.end_s - first.start_s)

    def average(before: float, after: float) -> float:
        return before + share * (after - before)

    confidences = dict(second.scores)
    scores = [(label, average(confidence, confidences[label])) for label, confidence in first.scores]
    return replace(
        first,
        scores=tuple(sorted(scores, key=lambda score: -score[1])),
        chip_s=first.chip_s + second.chip_s,
        energy_j=first.energy_j + second.energy_j,
        warning=first.warning or second.warning,
        unknown_score=first.unknown_score and average(first.unknown_score, second.unknown_score or 0.0),
        end_s=second.end_s,
    )
