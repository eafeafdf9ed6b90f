"""Decides whether a model is better than another by more than chance, from their scores on the same examples.

It is a one-sided z-test. Workers report no single answers, so the errors of both models count as independent. That
overestimates the standard error. The workers' gains are winsorised, so that one false report cannot decide.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from statistics import NormalDist, fmean
from typing import Final, Literal, NamedTuple, TypeAlias

from neurofed.scoring.best import PSNR, is_fraction, rate

Verdict: TypeAlias = Literal["better", "not-better", "undecided"]
"""`undecided` means that the examples are too few: they neither show a gain nor rule out a useful one."""

SIGNIFICANCE: Final = 0.05
_USEFUL_GAIN: Final = 0.01
"""One point of an accuracy, or this fraction of another score."""
_USEFUL_GAIN_DB: Final = 0.05
_GAIN_STD_DB: Final = 0.3
"""How much the gain of PSNR is assumed to vary between images. Other scores are assumed to vary by their own size."""
_MIN_ERROR_DB: Final = 0.02
"""A workload may score only some of its held-out images."""
MIN_WINSORISED: Final = 3


class ScorePair(NamedTuple):
    """The scores of two models on the examples of one worker or folder, and the effective number of those."""

    before: float
    after: float
    examples: float


def judge_gain(name: str, pairs: Sequence[ScorePair], candidates: int = 1) -> Verdict:
    """Whether the second model is better by the score `name`. It may be the best of several `candidates`."""
    pairs = [pair for pair in pairs if math.isfinite(pair.before)]
    if not pairs:
        return "undecided"
    weights = _limit_largest([pair.examples for pair in pairs])
    gains = [rate(name, pair.after) - rate(name, pair.before) for pair in pairs]
    gain = estimate_gain(gains, weights)
    if len(gains) == 2:  # neither can outvote the other, so both must agree
        gain = sorted([*gains, 0.0])[1]
    if not math.isfinite(gain):
        return "not-better"
    before = fmean(_winsorise([pair.before for pair in pairs]), weights)
    error, useful_gain = _estimate_error(name, before, gain, sum(weights))
    if len(pairs) >= MIN_WINSORISED:  # a winsorised mean varies more than a plain one
        error *= math.sqrt(1 + 1 / len(pairs))
    if gain > NormalDist().inv_cdf(1 - SIGNIFICANCE / candidates) * error:
        return "better"
    return "not-better" if gain + error < useful_gain else "undecided"


def estimate_gain(gains: Sequence[float], examples: Sequence[float]) -> float:
    """The workers' mean gain. Of three or more, one cannot move it beyond the gains of the others."""
    return fmean(_winsorise(gains), _limit_largest(examples))


def _estimate_error(name: str, before: float, gain: float, examples: float) -> tuple[float, float]:
    """The standard error of a gain, and the smallest gain that matters."""
    if is_fraction(name):
        both = min(max(before + gain / 2, 0.0), 1.0)
        accuracy = (both * examples + 1) / (examples + 2)  # a few right answers do not prove 100 %
        return math.sqrt(2 * accuracy * (1 - accuracy) / examples), _USEFUL_GAIN
    if name == PSNR:
        return max(_GAIN_STD_DB / math.sqrt(examples), _MIN_ERROR_DB), _USEFUL_GAIN_DB
    size = abs(before + rate(name, gain) / 2)
    return size / math.sqrt(examples), _USEFUL_GAIN * size


def _winsorise(values: Sequence[float]) -> Sequence[float]:
    """Replace the lowest and the highest value by their neighbours. Of three values, only the median is left."""
    if len(values) < MIN_WINSORISED:
        return values
    ordered = sorted(values)
    return [min(max(value, ordered[1]), ordered[-2]) for value in values]


def _limit_largest(counts: Sequence[float]) -> Sequence[float]:
    """No worker counts more than the next largest, because its number of examples may be false too."""
    limit = min(sorted(counts)[-2:])
    return [min(count, limit) for count in counts]
