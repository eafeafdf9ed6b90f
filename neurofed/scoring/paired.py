"""Compares two models example by example. Only four sums leave a worker, never the score of a single example."""

from __future__ import annotations

import math
import statistics
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from neurofed import metrics
from neurofed.scoring.scores import Evaluation, PairedSums

_MAX_SUM: Final = 1e100
_MARGIN_Z: Final = 1.645
"""The one-sided level of 5 %."""


class ExampleScores(NamedTuple):
    """A number for each example, whose mean is the model's score, and the index of each example's group."""

    values: Sequence[float]
    groups: Sequence[int]


def list_example_scores(scores: Mapping[str, float], name: str) -> ExampleScores | None:
    """The score `name` by example. None if the workload knows only its mean."""
    if not isinstance(scores, Evaluation):
        return None
    if name in scores.by_example:
        values = scores.by_example[name]
        return ExampleScores(values, range(len(values)))
    answers = scores.scores.answers if scores.scores else ()
    if not answers or name not in (metrics.ACCURACY, metrics.BALANCED_ACCURACY):
        return None
    values = [float(answer.is_correct) for answer in answers]
    if name == metrics.BALANCED_ACCURACY:
        sizes = Counter(answer.label for answer in answers)
        mean_size = len(answers) / len(sizes)
        values = [answer.is_correct * mean_size / sizes[answer.label] for answer in answers]
    return ExampleScores(values, [answer.group for answer in answers])


def compute_mean_interval(values: Sequence[float]) -> tuple[float, float] | None:
    """The 95 % interval of a mean, by Student's t. None for fewer than five values, or if one is not finite."""
    if len(values) < 5 or not all(map(math.isfinite, values)):
        return None
    z, freedom = statistics.NormalDist().inv_cdf(0.975), len(values) - 1
    terms = (z, (z**3 + z) / 4, (5 * z**5 + 16 * z**3 + 3 * z) / 96, (3 * z**7 + 19 * z**5 + 17 * z**3 - 15 * z) / 384)
    t = sum(term / freedom**power for power, term in enumerate(terms))  # Abramowitz and Stegun, 26.7.5
    mean, half = statistics.fmean(values), t * statistics.stdev(values) / math.sqrt(len(values))
    return mean - half, mean + half


def sum_differences(before: Sequence[float], after: ExampleScores) -> PairedSums | None:
    """None if the two are not scores of equally many examples, or if one is not finite."""
    if len(before) != len(after.values):
        return None
    differences = [later - earlier for earlier, later in zip(before, after.values, strict=True)]
    if not differences or not all(map(math.isfinite, differences)):
        return None
    by_group = defaultdict[int, float](float)
    for group, difference in zip(after.groups, differences, strict=True):
        by_group[group] += difference
    squares = math.fsum(difference**2 for difference in differences)
    return PairedSums(len(differences), len(by_group), squares, math.fsum(total**2 for total in by_group.values()))


def find_squares(name: str, first: Mapping[str, float], second: Mapping[str, float]) -> float:
    """The variance of the summed gain between two models on one node's examples. NaN if only their means are known.

    The aggregator has the scores of its own examples. A worker reports the sums with the model that it scores later.
    """
    earlier, later = list_example_scores(first, name), list_example_scores(second, name)
    if earlier and later:
        sums = sum_differences(earlier.values, later)
    else:
        # A model is paired with each one before it, so its number in the comparison is that of its pairs
        reported = sorted((one.paired if isinstance(one, Evaluation) else {} for one in (first, second)), key=len)
        sums = reported[1].get(name_pair(name, len(reported[0])))
    return max(sums.squares, sums.group_squares) if sums else math.nan


def word_gain(total_gain: float, variance: float) -> str:
    """The `verdict` of a paired z-test, which is McNemar's test for accuracies. It decides nothing."""
    if not math.isfinite(total_gain + variance):
        return ""
    if abs(total_gain) <= _MARGIN_Z * math.sqrt(variance):
        return "undecided"
    return "better" if total_gain > 0 else "not-better"


def name_pair(name: str, earlier_model: int) -> str:
    """The key of the sums that compare a model with an earlier one of its comparison, by the score `name`."""
    return f"{metrics.PAIRED}/{name}/{earlier_model}"


def unpack_pairs(reported: Mapping[str, Any], examples: int) -> dict[str, PairedSums]:
    """The paired sums among a worker's metrics, by their keys.

    Raises:
        ValueError: if so many examples cannot have such sums.
    """
    pairs = {}
    for key, values in reported.items():
        if not key.startswith(f"{metrics.PAIRED}/"):
            continue
        is_list = isinstance(values, list) and len(values) == len(PairedSums._fields)
        if not is_list or not all(0 <= value < _MAX_SUM for value in values):
            raise ValueError(f"{key[:40]}: expected four sums that are finite and not negative")
        sums = PairedSums(*values)
        if not 1 <= sums.groups <= sums.examples <= examples:
            raise ValueError(f"{key[:40]}: {examples} examples cannot give {sums.examples:g} in {sums.groups:g} groups")
        pairs[key] = sums
    return pairs
