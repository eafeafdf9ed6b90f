"""The one rule that chooses between two models: a challenger must score at least as well as the current model.

Both are scored on the same examples. Whether a difference may be chance decides nothing, because few examples could
then never keep a worse model out.
"""

from __future__ import annotations

from collections.abc import Sequence
from statistics import fmean
from typing import Final, NamedTuple

from neurofed.scoring.best import DECIBEL_SCORES, is_fraction, rate

MIN_EXAMPLES_ACROSS_RUNS: Final = 10
"""On so many examples, a model that guesses ties with one of 90 % in about 3 % of the draws (modelled)."""
MIN_WINSORISED: Final = 3
_SLACK: Final = 0.1
"""Ten points of an accuracy, 0.1 dB, or this fraction of any other score."""
_ROUNDING: Final = 1e-9


class Trial(NamedTuple):
    """The scores of both models on the same examples.

    Attributes:
        data: names the examples, as in the event `ReplacementChecked`.
        score: names the metric.
        before: the score of the current model.
        after: that of the challenger. If it is not finite, the challenger fails.
        examples: their number; 0 if it is not known.
        allowance: how much the challenger may lose.
    """

    data: str
    score: str
    before: float
    after: float
    examples: int = 0
    allowance: float = 0.0

    @property
    def slack(self) -> float:
        """The allowance of a trial that only guards against harm. Of fewer than ten examples, none may be lost."""
        return _SLACK if is_fraction(self.score) or self.score in DECIBEL_SCORES else _SLACK * abs(self.before)


def find_failed(trials: Sequence[Trial]) -> Trial | None:
    """The first trial that keeps the challenger out. With None, it replaces the current model."""
    for trial in trials:
        bar = rate(trial.score, trial.before) - trial.allowance - _ROUNDING
        if rate(trial.score, trial.after) < bar:
            return trial
    return None


def winsorise_gain(gains: Sequence[float], examples: Sequence[float]) -> float:
    """The mean gain of three or more workers. One cannot move it beyond the gains or the counts of the others."""
    ordered = sorted(gains)
    most_examples = sorted(examples)[-2]
    limited = [min(max(gain, ordered[1]), ordered[-2]) for gain in gains]
    return fmean(limited, [min(count, most_examples) for count in examples])
