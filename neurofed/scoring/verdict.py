"""Decides whether a model is better than another by more than chance, from their scores on the same examples.

It is a one-sided paired z-test; for accuracies, McNemar's. Where the paired sums are missing, the errors of both models
count as independent, which overestimates the standard error. A report may be false, so the influence of any one worker
is limited.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from statistics import NormalDist, fmean, median
from typing import Final, Literal, NamedTuple, TypeAlias

from neurofed.scoring.best import DECIBEL_SCORES, is_fraction, rate
from neurofed.scoring.scores import GroupSums, PairedSums

Verdict: TypeAlias = Literal["better", "better-for-one", "not-better", "undecided"]
"""`better-for-one` means that one worker shows a clear gain, which the others neither confirm nor contradict.
`undecided` means that the examples are too few: they neither show a gain nor rule out a useful one."""

SIGNIFICANCE: Final = 0.05
ASSUMED_EXAMPLES: Final = 20
"""Stands for a number of examples that is not known, as a worker's under secure aggregation."""
MIN_WINSORISED: Final = 3
_USEFUL_GAIN: Final = 0.01
"""One point of an accuracy, or this fraction of another score."""
_USEFUL_GAIN_DB: Final = 0.05
_GAIN_STD_DB: Final = 0.3
"""How much the gain of PSNR is assumed to vary between images. Other scores are assumed to vary by their own size."""
_MIN_ERROR_DB: Final = 0.02
_PRIOR_EXAMPLES: Final = 2
"""The weight of that assumption beside the measured variance."""
_GROUP_CORRELATION: Final = 0.2
"""The assumed correlation of the changes within a group."""
_PRIOR_GROUPS: Final = 3
"""The weight of that assumption beside the measured correlation."""
_FREE_VARIANCE: Final = 9
"""A worker may add the variance of so many changed answers, however little the others have."""
_OBJECTION_Z: Final = 0.5
"""The loss, in standard errors, with which the others contradict one worker's gain."""
_OBJECTION_Z_OF_FEW: Final = 2.33
"""The same, if they have few examples."""
_MIN_DECIDING_EXAMPLES: Final = 5
"""With fewer, a worker's gain counts only if others share it. One image can show any gain of PSNR."""


class ScorePair(NamedTuple):
    """The scores of two models on the examples of one worker or folder.

    Attributes:
        before: the score of the first model.
        after: that of the second.
        examples: their number.
        paired: how the scores of single examples differ, if that is known.
        counts: the first model's counts, which tell the groups if `paired` is missing.
    """

    before: float
    after: float
    examples: float
    paired: PairedSums | None = None
    counts: GroupSums | None = None


class _Gain(NamedTuple):
    """The sum of the examples' gains, and its variance. The unit is a changed answer, or an example's assumed spread.

    `useful` is the smallest sum that matters.
    """

    total: float
    variance: float
    useful: float
    examples: float

    @property
    def error(self) -> float:
        return math.sqrt(max(self.variance, 1.0))  # a few unchanged answers do not prove that none changes

    @property
    def z(self) -> float:
        return self.total / self.error

    def scale(self, weight: float) -> _Gain:
        return _Gain(self.total * weight, self.variance * weight**2, self.useful * weight, self.examples)


def judge_gain(name: str, pairs: Sequence[ScorePair], candidates: int = 1) -> Verdict:
    """Whether the second model is better by the score `name`. It may be the best of several `candidates`."""
    gains = sorted(_measure_gains(name, pairs).values(), key=lambda gain: (gain.z, gain))
    if not gains:
        return "undecided"
    combined = _combine(gains)
    if combined.z > _find_threshold(candidates):
        return "better"
    worst = gains[0]
    middle = gains[1:-1]
    best = gains[-1]
    clear_z = _find_threshold(candidates * len(gains))
    if middle and worst.z < -clear_z and _combine(middle).z > clear_z:  # one worker is outvoted
        return "better"
    if len(gains) > 1 and best.z > clear_z and best.examples >= _MIN_DECIDING_EXAMPLES:
        return "not-better" if _shows_objection(_combine(gains[:-1])) else "better-for-one"
    return "not-better" if combined.total + combined.error < combined.useful else "undecided"


def find_clear_changes(name: str, pairs: Sequence[ScorePair]) -> tuple[list[int], list[int]]:
    """The indices of the pairs that show a clear gain by themselves, and of those that show a clear loss."""
    gains = _measure_gains(name, pairs)
    clear_z = _find_threshold(max(len(gains), 1))
    better = [index for index, gain in gains.items() if gain.z > clear_z]
    return better, [index for index, gain in gains.items() if gain.z < -clear_z]


def estimate_gain(gains: Sequence[float], examples: Sequence[float]) -> float:
    """The workers' mean gain. Of three or more, one cannot move it beyond the gains or the counts of the others."""
    if len(gains) >= MIN_WINSORISED:
        ordered = sorted(gains)
        gains = [min(max(gain, ordered[1]), ordered[-2]) for gain in gains]
    most = min(sorted(examples)[-2:])
    return fmean(gains, [min(count, most) for count in examples])


def _find_threshold(tests: int) -> float:
    return NormalDist().inv_cdf(1 - SIGNIFICANCE / tests)


def _shows_objection(others: _Gain) -> bool:
    limit = _OBJECTION_Z if others.examples >= ASSUMED_EXAMPLES else _OBJECTION_Z_OF_FEW
    return others.z < -limit and others.total < -others.useful


def _combine(gains: Sequence[_Gain]) -> _Gain:
    """Add the workers' gains. None adds more variance than all others, or over twice the gain of the next best."""
    if len(gains) == 1:
        return gains[0]
    *others, noisiest = sorted(gains, key=lambda gain: gain.variance)
    most_variance = max(math.fsum(gain.variance for gain in others), _FREE_VARIANCE)
    if noisiest.variance > most_variance:
        noisiest = noisiest.scale(math.sqrt(most_variance / noisiest.variance))
    *others, best = sorted([*others, noisiest])
    best = best._replace(total=min(best.total, max(2 * others[-1].total, 0.0)))
    return _Gain(*map(math.fsum, zip(*others, best, strict=True)))


def _measure_gains(name: str, pairs: Sequence[ScorePair]) -> dict[int, _Gain]:
    """By the index of the pair. One without a score of the first model has none."""
    known = {index: pair for index, pair in enumerate(pairs) if math.isfinite(pair.before)}
    gains = {index: _Gain(-math.inf, 1.0, 0.0, pair.examples) for index, pair in known.items()}
    scored = {index: pair for index, pair in known.items() if math.isfinite(pair.after)}
    if not scored:
        return gains
    if is_fraction(name):
        sums = {index: pair.paired or _assume_independent_errors(pair) for index, pair in scored.items()}
        groups = sum(one.groups for one in sums.values())
        return gains | {index: _measure_accuracy_gain(pair, sums[index], groups) for index, pair in scored.items()}
    spread, useful = _GAIN_STD_DB, _USEFUL_GAIN_DB
    if name not in DECIBEL_SCORES:
        spread = median(abs(pair.before + pair.after) / 2 for pair in scored.values()) or 1.0
        useful = _USEFUL_GAIN * spread
    return gains | {index: _measure_mean_gain(name, pair, spread, useful) for index, pair in scored.items()}


def _assume_independent_errors(pair: ScorePair) -> PairedSums:
    effective = pair.counts.effective_examples if pair.counts else pair.examples
    accuracy = ((pair.before + pair.after) / 2 * pair.examples + 1) / (pair.examples + 2)  # 3 of 3 do not prove 100 %
    squares = 2 * accuracy * (1 - accuracy) * pair.examples
    groups = pair.counts.groups if pair.counts else pair.examples
    return PairedSums(pair.examples, groups, squares, squares * pair.examples / effective)


def _measure_accuracy_gain(pair: ScorePair, sums: PairedSums, all_groups: float) -> _Gain:
    """With many groups, each counts as one observation. One group cannot show its correlation, so that is assumed."""
    weight = (all_groups - 1 + _PRIOR_GROUPS * _GROUP_CORRELATION) / (all_groups - 1 + _PRIOR_GROUPS)
    variance = sums.squares + weight * max(sums.group_squares - sums.squares, 0.0)
    return _Gain((pair.after - pair.before) * sums.examples, variance, _USEFUL_GAIN * sums.examples, sums.examples)


def _measure_mean_gain(name: str, pair: ScorePair, spread: float, useful: float) -> _Gain:
    examples = pair.paired.examples if pair.paired else pair.examples
    gain = (rate(name, pair.after) - rate(name, pair.before)) / spread
    variance = 1.0
    if pair.paired:
        residuals = max(pair.paired.squares / spread / spread - examples * gain * gain, 0.0)
        variance = (residuals + _PRIOR_EXAMPLES) / (examples - 1 + _PRIOR_EXAMPLES)
    if name in DECIBEL_SCORES:
        variance = max(variance, examples * (_MIN_ERROR_DB / spread) ** 2)
    if not math.isfinite(gain * examples + variance * examples):
        return _Gain(0.0, 0.0, 0.0, 0.0)
    return _Gain(gain * examples, variance * examples, useful / spread * examples, examples)
