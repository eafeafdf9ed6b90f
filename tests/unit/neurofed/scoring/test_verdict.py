"""Whether a gain is more than chance."""

import math

import numpy as np
import pytest

from neurofed.scoring.scores import GroupSums, PairedSums
from neurofed.scoring.verdict import ScorePair, find_clear_changes, judge_gain


@pytest.mark.parametrize(
    ("name", "pair", "verdict"),
    [
        ("accuracy", (0.7, 0.85, 100), "better"),
        ("accuracy", (0.7, 0.85, 10), "undecided"),
        ("accuracy", (1.0, 1.0, 10), "undecided"),
        ("accuracy", (0.8, 0.8, 10_000), "not-better"),
        ("accuracy", (0.89, 0.74, 30), "not-better"),
        ("psnr-db", (26.41, 25.77, 27), "not-better"),
        ("psnr-db", (26.41, 26.6, 27), "better"),
        ("cider", (0.0, 0.4, 30), "better"),
        ("loss", (2.0, 1.0, 30), "better"),
        ("loss", (1.0, 2.0, 30), "not-better"),
        ("loss", (1.0, math.nan, 30), "not-better"),
        ("loss", (math.nan, 1.0, 30), "undecided"),
    ],
)
def test_the_verdict_depends_on_the_gain_and_the_number_of_examples(name, pair, verdict):
    assert judge_gain(name, [ScorePair(*pair)]) == verdict


@pytest.mark.parametrize("honest", [2, 5])
@pytest.mark.parametrize("lie", [(0.0, 1.0, 10**9), (1.0, 0.0, 10**9), (1.0, 1.0, 10**9), (1.0, math.nan, 1)])
@pytest.mark.parametrize(("after", "verdict"), [(0.9, "better"), (0.5, "not-better")])
def test_one_false_report_does_not_change_a_clear_verdict(honest, lie, after, verdict):
    assert judge_gain("accuracy", [ScorePair(*lie), *[ScorePair(0.7, after, 50)] * honest]) == verdict


def change(examples, corrected=0, spoiled=0, groups=0):
    """With `groups`, they all change alike."""
    changes = corrected + spoiled
    sums = PairedSums(examples, groups or examples, changes, (corrected - spoiled) ** 2 / groups if groups else changes)
    before = (examples - corrected + spoiled) / 2 / examples
    return ScorePair(before, before + (corrected - spoiled) / examples, examples, sums)


@pytest.mark.parametrize(
    ("pairs", "verdict", "better", "worse"),
    [
        ([change(100, 5)], "better", [0], []),
        ([change(100, 25, 20)], "undecided", [], []),
        ([change(300, 3, 130), change(1, 1), change(1)], "not-better", [], [0]),
        ([change(300, 3, 130), change(1000, 1000), change(5, 3)], "not-better", [1], [0]),
        ([change(100, 0, 85), change(100), change(100)], "not-better", [], [0]),
        ([change(100, 55), change(100), change(100)], "better-for-one", [0], []),
        ([change(300, 60), change(3, 0, 3)], "better-for-one", [0], []),
        ([change(1000, 1000), change(50, 1, 5)], "not-better", [0], []),
        ([change(50, 0, 40), change(50, 10), change(50, 10)], "better", [1, 2], [0]),
        ([change(10**6, 10**5, 10**5), change(50, 1, 10), change(50, 1, 10)], "not-better", [], [1, 2]),
        ([change(60, 0, 39, groups=1)], "not-better", [], [0]),
        ([change(60, 39, groups=1)], "better", [0], []),
        ([ScorePair(0.5, 0.55, 1200, PairedSums(1200, 40, 60, 2 * 30**2))], "undecided", [], []),
        ([ScorePair(0.9, 0.25, 60, counts=GroupSums.from_groups([(60, 54)]))], "not-better", [], [0]),
    ],
)
def test_paired_answers_of_unequal_workers(pairs, verdict, better, worse):
    assert judge_gain("accuracy", pairs) == judge_gain("accuracy", pairs[::-1]) == verdict
    assert find_clear_changes("accuracy", pairs) == (better, worse)


@pytest.mark.parametrize(
    ("pairs", "verdict"),
    [
        ([ScorePair(20, 22, 16), ScorePair(30, 29.99, 16)], "better-for-one"),
        ([ScorePair(20, 30, 1), *[ScorePair(20, 20, 16)] * 2], "undecided"),
        ([ScorePair(20, 21.2, 1)] * 3, "better"),
        ([ScorePair(20, 30, 1), *[ScorePair(20, 19, 1)] * 2], "not-better"),
        ([ScorePair(20, 20.2, 16, PairedSums(16, 16, 1, 1))], "better"),
        ([ScorePair(20, 20.2, 16, PairedSums(16, 16, 50, 50))], "undecided"),
    ],
)
def test_the_spread_of_the_images_gains_counts(pairs, verdict):
    assert judge_gain("psnr-db", pairs) == verdict


@pytest.mark.slow
@pytest.mark.parametrize("workers", [1, 2, 3, 8])
def test_equal_models_with_independent_errors_rarely_differ(workers):
    draws = np.random.default_rng(0).binomial(30, 0.3, (2000, workers, 2)) / 30
    verdicts = [judge_gain("accuracy", [ScorePair(*pair, 30) for pair in draw]) for draw in draws.tolist()]
    assert verdicts.count("better") / len(verdicts) < 0.07
