"""Decides whether a video gets a timeline and how long its windows are.

A run stores the length of its clips as the metric `video/clip-s`: the median of up to 16 held-out videos, averaged over
the workers. Windows do not overlap.
"""

from __future__ import annotations

import math
from collections.abc import Mapping

from neurofed import metrics
from neurofed.errors import ConfigError
from workloads.readers.answers import MIN_WINDOW_S


def read_clip_s(scores: Mapping[str, float]) -> float | None:
    """The usual length of a model's clips, to two digits, from its scores. None if they do not have it."""
    clip_s = scores.get(metrics.CLIP_S, 0.0)
    return max(MIN_WINDOW_S, float(f"{clip_s:.2g}")) if 0 < clip_s < math.inf else None


def check_window(window_s: float | None) -> None:
    """Raise `ConfigError` unless this is None or a length that a window can have."""
    if window_s is not None and not window_s >= MIN_WINDOW_S:
        raise ConfigError(f"window_s: expected at least {MIN_WINDOW_S} seconds, got {window_s}")
