"""Tells whether a clip looks like those of the training, by four numbers of its pixels.

Their means and mean squares over the held-out clips are scores of the run. The workers' statistics are averaged
and stored with the model.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping

import numpy as np

from workloads.video_captioning.graph import Floats
from workloads.video_captioning.text.scores import DETAIL

PREFIX = f"{DETAIL}/clips/log-"
_DEVIATIONS = 4.0
_LEAST_DEVIATION = 0.15
"""Few clips underestimate the deviation. With this floor, a number must differ by a factor of 1.8 at least."""


def summarize_clips(clips: Iterable[Floats]) -> dict[str, float]:
    """The scores that describe some clips (T, H, W)."""
    by_clip = [_measure_clip(clip) for clip in clips]
    return {
        f"{PREFIX}{name}{ending}": float(np.mean([measures[name] ** power for measures in by_clip]))
        for name in (by_clip[0] if by_clip else ())
        for ending, power in (("", 1), ("-squared", 2))
    }


def describe_outlier(clip: Floats, scores: Mapping[str, float]) -> str:
    """What makes a clip unlike the usual ones. Empty if nothing does, or if the scores do not describe them."""
    found = []
    for name, value in _measure_clip(clip).items():
        mean, square = scores.get(PREFIX + name), scores.get(f"{PREFIX}{name}-squared")
        if mean is None or square is None:
            continue
        if abs(value - mean) > _DEVIATIONS * math.sqrt(max(square - mean * mean, _LEAST_DEVIATION**2)):
            found.append(f"much {'more' if value > mean else 'less'} {name}")
    return f"this clip is unlike those of the training ({', '.join(found)}): do not trust its caption" if found else ""


def _measure_clip(clip: Floats) -> dict[str, float]:
    found = {
        "light": clip.mean(),
        "contrast": clip.std(),
        "texture": np.abs(np.diff(clip, axis=2)).mean(),
        "motion": np.abs(np.diff(clip, axis=0)).mean(),
    }
    return {name: math.log(float(value) + 0.01) for name, value in found.items()}
