"""A worker pairs the answers of the models of one comparison, and reports only sums."""

import pytest

from neurofed.scoring.scores import Evaluation, Tally
from neurofed.v1.control_pb2 import RunSpec
from server.rounds.evaluation import read_scores
from worker.state import StateStore
from worker.training.comparison import pair_scores
from workloads.own_data import Example, OwnData

LABELS, GROUPS = [0, 0, 0, 1], "aabb"


def report(folder, predicted, model, paths="1234", **options):
    tally = Tally()
    tally.add(LABELS, predicted, GROUPS)
    counts = tally.compute_scores(["cat", "dog"])
    own = OwnData(folder, [Example(path, held_out=True) for path in paths])
    scores = Evaluation({"accuracy": counts.accuracy}, counts)
    return pair_scores(RunSpec(**options), own, scores, model, StateStore(folder), "r")


def test_each_model_is_paired_with_the_earlier_ones_of_its_comparison(tmp_path):
    assert report(tmp_path, [1, 1, 1, 1], 0) == {}
    assert report(tmp_path, [0, 0, 0, 0], 8) == {"paired/accuracy/0": [4, 2, 4, 4]}
    assert report(tmp_path, [0, 0, 0, 1], 3) == {"paired/accuracy/0": [4, 2, 3, 5], "paired/accuracy/8": [4, 2, 1, 1]}
    assert report(tmp_path, [0, 0, 0, 1], 0) == {}
    assert report(tmp_path, [0, 0, 0, 1], 1) == {"paired/accuracy/0": [4, 2, 0, 0]}
    assert report(tmp_path, [0, 0, 0, 1], 2, paths="1235") == {}, "these are other examples"


def test_a_rare_class_weighs_more_in_the_balanced_accuracy(tmp_path):
    report(tmp_path, [0, 0, 0, 0], 0, max_drop_metric="balanced-accuracy")
    assert report(tmp_path, LABELS, 1, max_drop_metric="balanced-accuracy") == {
        "paired/balanced-accuracy/0": [4, 2, 4, 4]
    }


def test_no_sums_leave_under_secure_aggregation(tmp_path):
    assert [report(tmp_path, LABELS, model, privacy="secure-aggregation") for model in (0, 1)] == [{}, {}]


@pytest.mark.parametrize("sums", [1.0, [4, 2, 1], [5, 2, 1, 1], [4, 0, 1, 1], [4, 2, -1, 1], [4, 2, float("nan"), 1]])
def test_the_aggregator_refuses_impossible_sums(sums):
    with pytest.raises(ValueError, match="paired/accuracy/0"):
        read_scores({"num-examples": 4, "accuracy": 0.5, "paired/accuracy/0": sums})
