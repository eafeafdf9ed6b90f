"""`--max-drop` on the scores of workers, one of which may be false."""

import pytest

from server.choice.max_drop import ScoreComparison
from server.rounds.evaluation import WorkerScores, combine_scores


@pytest.mark.parametrize(
    ("reports", "is_worse"),
    [
        ([(50, 0.89, 0.74), (50, 0.89, 0.74), (50, 0.0, 1.0)], True),
        ([(50, 0.89, 0.74), (50, 0.89, 0.74), (10**6, 0.9, 0.9)], True),
        ([(50, 0.89, 0.89), (50, 0.89, 0.89), (50, 0.9, 0.2)], True),
        ([(50, 0.89, 0.88), (50, 0.89, 0.85), (50, 0.2, 0.9)], False),
    ],
    ids=["a false gain", "a false size", "a forgotten scene", "a learned scene"],
)
def test_one_worker_cannot_get_a_worse_model_accepted(reports, is_worse):
    workers = [[WorkerScores(examples=n, scores={"accuracy": score}) for score in both] for n, *both in reports]
    before, after = map(combine_scores, zip(*workers, strict=True))
    assert ScoreComparison(before, after, workers=workers).is_worse(0.02) == is_worse
