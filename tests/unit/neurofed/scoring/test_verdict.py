"""Whether a gain is more than chance."""

import math

import numpy as np
import pytest

from neurofed.scoring.verdict import ScorePair, judge_gain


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
@pytest.mark.parametrize(("after", "verdict"), [(0.9, "better"), (0.72, "undecided"), (0.5, "not-better")])
def test_one_false_report_does_not_change_the_verdict(honest, lie, after, verdict):
    assert judge_gain("accuracy", [ScorePair(*lie), *[ScorePair(0.7, after, 50)] * honest]) == verdict


@pytest.mark.parametrize("after", [0.0, 1.0])
def test_one_of_two_workers_cannot_decide(after):
    assert judge_gain("accuracy", [ScorePair(0.5, 0.5, 50), ScorePair(0.5, after, 10**9)]) == "undecided"


@pytest.mark.parametrize("workers", [1, 2, 3, 8])
def test_equal_models_with_independent_errors_rarely_differ(workers):
    draws = np.random.default_rng(0).binomial(30, 0.3, (2000, workers, 2)) / 30
    verdicts = [judge_gain("accuracy", [ScorePair(*pair, 30) for pair in draw]) for draw in draws.tolist()]
    assert verdicts.count("better") / len(verdicts) < 0.07
