"""Decides whether a model is better than another by more than chance, from their scores on the same examples.

It is a one-sided paired z-test: the sum of the examples' gains over the root of the sum of their squares. For
accuracies, this is McNemar's test. It holds for any spread of the gains, and one example gives a z of at most 1.
Where the paired sums are missing, a spread is assumed. A report may be false, so any one worker's influence is limited.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from statistics import NormalDist, fmean, median
from typing import Final, Literal, NamedTuple, TypeAlias

from neurofed import metrics
from neurofed.scoring.best import DECIBEL_SCORES, PSNR, is_fraction, rate
from neurofed.scoring.scores import GroupSums, PairedSums
from neurofed.v1.monitor_pb2 import ModelsCompared

Verdict: TypeAlias = Literal["better", "better-for-one", "disputed", "not-better", "undecided"]
"""`better-for-one` means that one worker shows a clear gain, which the others neither confirm nor contradict.
`disputed` means that the workers that gain have outvoted those that lose, although the mean has not risen.
`undecided` means that the examples neither show a gain beyond chance nor rule out a useful one."""

SIGNIFICANCE: Final = 0.05
ASSUMED_EXAMPLES: Final = 20
"""The size of a small test set. Fewer examples object to another worker's gain only with a clear loss."""
MIN_WINSORISED: Final = 3
_USEFUL_GAIN: Final = 0.01
"""One point of an accuracy, or this fraction of another score."""
_USEFUL_GAIN_DB: Final = 0.05
_GAIN_STD_DB: Final = {PSNR: 0.3, metrics.TEXTURE: 1.6}
"""How much a gain usually varies between images. Other scores are assumed to vary by their own size."""
_GROUP_CORRELATION: Final = 0.2
"""The assumed correlation of the changes within a group."""
_PRIOR_GROUPS: Final = 3
"""The weight of that assumption beside the measured correlation."""
_FREE_VARIANCE: Final = 9
"""A worker may add the variance of so many changed answers, however little the others have."""
_OBJECTION_Z: Final = 0.5
"""The loss, in standard errors, with which the others contradict one worker's gain."""


class ModelChoice(NamedTuple):
    """The result of a comparison.

    Attributes:
        verdict: what the examples show.
        prefers_second: whether to keep the second model; None leaves that to the run's default.
        better: the indices of the pairs that show a clear gain by themselves.
        worse: those of the pairs that show a clear loss.
    """

    verdict: Verdict
    prefers_second: bool | None
    better: Sequence[int] = ()
    worse: Sequence[int] = ()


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

    def is_loss(self, min_z: float) -> bool:
        return self.z < -min_z and self.total < -self.useful

    def scale(self, weight: float) -> _Gain:
        return _Gain(self.total * weight, self.variance * weight**2, self.useful * weight, self.examples)


def decide_by_test(name: str, pairs: Sequence[ScorePair], candidates: int = 1) -> ModelChoice:
    """Choose between two models. The arguments are those of `judge_gain`."""
    verdict = judge_gain(name, pairs, candidates)
    better, worse = find_clear_changes(name, pairs)
    if verdict != "undecided":
        return ModelChoice(verdict, verdict != "not-better", better, worse)
    gains = list(_measure_gains(name, pairs).values())
    if gains and not worse and name in DECIBEL_SCORES:
        combined = _combine(gains)
        if combined.total > combined.useful:  # a few images can hardly prove a gain, however large it is
            return ModelChoice(verdict, True, better)
    return ModelChoice(verdict, None, better, worse)


def decide_by_mean(name: str, pairs: Sequence[ScorePair]) -> ModelChoice:
    """Choose without the numbers of examples, which secure aggregation hides. Nothing is then called significant."""
    known = [pair for pair in pairs if math.isfinite(pair.before)]
    if not known:
        return ModelChoice("undecided", None)
    gains = [rate(name, pair.after) - rate(name, pair.before) for pair in known]
    _, useful = _find_scale(name, known)
    mean_gain = fmean(gains)
    robust_gain = estimate_gain(gains, [1] * len(gains))
    if robust_gain > useful:
        return ModelChoice("undecided" if mean_gain > 0 else "disputed", True)
    if min(mean_gain, robust_gain) < -useful:
        return ModelChoice("not-better", False)
    return ModelChoice("undecided", True if mean_gain > useful else None)


def read_verdict(compared: ModelsCompared) -> str:
    """The verdict that fits the figures shown beside it. Up to version 0.6, a run may have stored a stronger one."""
    if compared.verdict not in ("better", "better-for-one"):
        return compared.verdict
    if not has_mean_risen(compared) or (compared.verdict == "better-for-one" and compared.worse_workers):
        return "disputed"
    return compared.verdict if compared.examples else "undecided"


def has_mean_risen(compared: ModelsCompared) -> bool:
    """Whether the trained model has the better mean score."""
    return rate(compared.score, compared.after) > rate(compared.score, compared.before)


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
    # This second way to a gain has a stricter level, so that both together stay near `SIGNIFICANCE`
    if len(gains) > 1 and best.z > _find_threshold(candidates * len(gains) ** 2):
        return "not-better" if _is_contradicted(best, gains[:-1]) else "better-for-one"
    return "not-better" if combined.total + combined.error < combined.useful else "undecided"


def is_significant_loss(name: str, pairs: Sequence[ScorePair]) -> bool:
    """Whether the first model is better beyond chance. It also is if only its scores are finite."""
    known = [pair for pair in pairs if math.isfinite(pair.before)]
    if known and not any(math.isfinite(pair.after) for pair in known):
        return True
    swapped = [pair._replace(before=pair.after, after=pair.before) for pair in known]
    return judge_gain(name, swapped) in ("better", "better-for-one")


def find_clear_changes(name: str, pairs: Sequence[ScorePair]) -> tuple[list[int], list[int]]:
    """The indices of the pairs that show a clear gain by themselves, and of those that show a clear loss."""
    gains = _measure_gains(name, pairs)
    clear_z = _find_threshold(max(len(gains), 1))
    better = [index for index, gain in gains.items() if gain.z > clear_z]
    return better, [index for index, gain in gains.items() if gain.is_loss(clear_z)]


def estimate_gain(gains: Sequence[float], examples: Sequence[float]) -> float:
    """The workers' mean gain. Of three or more, one cannot move it beyond the gains or the counts of the others."""
    if len(gains) >= MIN_WINSORISED:
        ordered = sorted(gains)
        gains = [min(max(gain, ordered[1]), ordered[-2]) for gain in gains]
    most = min(sorted(examples)[-2:])
    return fmean(gains, [min(count, most) for count in examples])


def _find_threshold(tests: int) -> float:
    return NormalDist().inv_cdf(1 - SIGNIFICANCE / tests)


def _is_contradicted(best: _Gain, others: Sequence[_Gain]) -> bool:
    """Whether one of the other workers clearly loses, or they lose together."""
    clear_z = _find_threshold(len(others) + 1)
    if any(gain.is_loss(clear_z) for gain in others) or best.total + sum(gain.total for gain in others) <= 0:
        return True
    together = _combine(others)
    return together.is_loss(_OBJECTION_Z if together.examples >= ASSUMED_EXAMPLES else clear_z)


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
    spread, useful = _find_scale(name, list(scored.values()))
    return gains | {index: _measure_mean_gain(name, pair, spread, useful) for index, pair in scored.items()}


def _find_scale(name: str, pairs: Sequence[ScorePair]) -> tuple[float, float]:
    """The assumed spread of the examples' gains, and the smallest useful gain."""
    if is_fraction(name):
        return 1.0, _USEFUL_GAIN
    if name in DECIBEL_SCORES:
        return _GAIN_STD_DB[name], _USEFUL_GAIN_DB
    sizes = [abs(pair.before + pair.after) / 2 for pair in pairs if math.isfinite(pair.after)]
    spread = median(sizes or [0.0]) or 1.0
    return spread, _USEFUL_GAIN * spread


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
    squares = pair.paired.squares / spread / spread if pair.paired else examples
    squares = max(squares, examples * gain * gain)  # equal gains have the smallest sum of squares
    if not math.isfinite(squares):
        return _Gain(0.0, 0.0, 0.0, 0.0)
    return _Gain(gain * examples, squares, useful / spread * examples, examples)
