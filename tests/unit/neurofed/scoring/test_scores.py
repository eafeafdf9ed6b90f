"""The scores of a classifier, against scikit-learn and SciPy."""

import json
import math
import warnings

import numpy as np
import pytest
from scipy.stats import binomtest
from sklearn import metrics as sklearn

from neurofed.scoring.scores import GroupSums, Scores, Tally, combine


def score(true, predicted, groups=None, classes=("deer", "dog")):
    tally = Tally()
    tally.add(list(true), list(predicted), groups)
    return tally.compute_scores(classes)


def warnings_of(scores):
    return dict(scores.find_warnings())


@pytest.mark.parametrize("count", [2, 5, 43])
def test_the_scores_are_those_of_scikit_learn(count):
    rng = np.random.default_rng(count)
    true = rng.choice(count, 200, p=rng.dirichlet([0.5] * count))
    predicted = np.where(rng.random(200) < 0.6, true, rng.integers(count, size=200))
    labels = list(range(count))
    found = score(true.tolist(), predicted.tolist(), classes=[f"c{i}" for i in labels]).to_json()
    assert found["confusion"] == sklearn.confusion_matrix(true, predicted, labels=labels).tolist()
    assert found["accuracy"] == sklearn.accuracy_score(true, predicted)
    with warnings.catch_warnings(action="ignore"):  # of classes without examples
        assert found["balanced_accuracy"] == pytest.approx(sklearn.balanced_accuracy_score(true, predicted))
    expected = sklearn.precision_recall_fscore_support(
        true, predicted, labels=labels, average=None, zero_division=np.nan
    )
    for key, values in zip(("precision", "recall"), expected, strict=False):
        np.testing.assert_allclose(np.array([row[key] for row in found["by_class"]], float), values)
    assert found["majority_baseline"] == np.bincount(true).max() / 200


@pytest.mark.parametrize(("correct", "examples"), [(0, 1), (0, 20), (17, 31), (50, 50), (980, 1000)])
def test_independent_examples_have_wilsons_interval(correct, examples):
    scores = score([0] * examples, [0] * correct + [1] * (examples - correct))
    assert scores.interval == pytest.approx(tuple(binomtest(correct, examples).proportion_ci(method="wilson")))


def test_copies_of_a_frame_do_not_narrow_the_interval():
    copies = GroupSums.from_groups([(30, 30)] * 8 + [(30, 0)] * 2)
    assert copies.interval == pytest.approx(GroupSums.from_groups([(1, 1)] * 8 + [(1, 0)] * 2).interval)
    assert GroupSums.from_groups([(30, 30)] * 10).effective_examples == 10
    assert GroupSums.from_groups([(30, 20)]).effective_examples == 1


@pytest.mark.slow
@pytest.mark.parametrize(("groups", "concentration"), [(5, 2), (20, 1), (20, 50), (100, 2)])
def test_the_interval_over_groups_holds_the_true_accuracy_95_times_in_100(groups, concentration):
    rng, held = np.random.default_rng(groups), 0
    for _ in range(1000):
        sizes = rng.integers(5, 40, groups)
        correct = rng.binomial(sizes, rng.beta(0.8 * concentration, 0.2 * concentration, groups))
        low, high = GroupSums.from_groups(zip(sizes.tolist(), correct.tolist(), strict=True)).interval
        held += low <= 0.8 <= high
    assert held >= 930
    assert groups < 100 or held <= 970, "with many groups it is no wider than it must be"


def test_workers_add_up_to_the_scores_of_all_their_examples():
    rng = np.random.default_rng(0)
    true, predicted = rng.integers(2, size=(2, 90)).tolist()
    groups = [index // 6 for index in range(90)]
    parts = [score(true[a:b], predicted[a:b], groups[a:b]) for a, b in ((0, 12), (12, 90))]
    sent = [Scores.from_metrics(part.to_metrics(by_class=True), ("deer", "dog")) for part in parts]
    whole = score(true, predicted, groups)
    assert combine(sent) == whole == Scores.from_json(json.loads(json.dumps(whole.to_json())))
    assert combine([]) is None


@pytest.mark.slow
def test_a_message_about_1000_classes_is_small_and_gives_the_same_scores():
    classes = [f"c{index}" for index in range(1000)]
    whole = score(*np.random.default_rng(0).integers(1000, size=(2, 20_000)).tolist(), classes=classes)
    sent = whole.to_metrics(by_class=True)
    received = Scores.from_metrics(sent, classes)
    assert len(sent) <= 3507
    assert received.confusion.by_class == whole.confusion.by_class
    assert received.confusion.unlisted == sum(count for _, count in whole.confusion.mistakes[500:])


def test_classes_are_added_by_name():
    both = combine([score([0], [1]), score([0, 1], [0, 0], classes=("dog", "cat"))])
    assert both.confusion.classes == ("deer", "dog", "cat")
    assert both.confusion.matrix == [[0, 1, 0], [0, 1, 0], [0, 1, 0]]


def test_without_counts_by_class_the_balanced_accuracy_still_warns():
    open_, closed = score([0, 1], [0, 1]), score([0] * 96 + [1] * 2, [0] * 98)
    sent = closed.to_metrics(by_class=False)
    assert sent["balanced-accuracy"] == 0.5
    assert not any(name.startswith("confusion") for name in sent)
    both = combine([open_, Scores.from_metrics(sent, ("deer", "dog"))])
    assert (both.examples, both.confusion.examples, both.balanced_accuracy) == (100, 2, 0.51)
    assert warnings_of(both).keys() == {"rare-classes"}
    assert Scores.from_metrics(both.to_metrics(by_class=True), ("deer", "dog")) == both


@pytest.mark.parametrize(
    "lie",
    [
        {"sums/correct": 5},
        {"sums/groups": 0},
        {"sums/examples": math.nan},
        {"sums/examples-squared": 0},
        {"sums/products": 1.5},
        {"sums/examples": [4]},
        {"balanced-accuracy": 1.5},
        {"confusion/2/0": 1},
        {"confusion/-1/0": 1},
        {"confusion/0/0": 9},
        {"confusion/0/1": -1},
    ],
)
def test_impossible_counts_are_refused(lie):
    honest = score([0, 0, 1, 1], [0, 0, 1, 0]).to_metrics(by_class=True)
    with pytest.raises(ValueError, match=r"impossible|expected a count|confusion matrix"):
        Scores.from_metrics(honest | lie, ("deer", "dog"))


def test_a_model_that_always_says_deer_gets_three_warnings():
    found = warnings_of(score([0] * 98 + [1] * 2, [0] * 100))
    assert "98.0 % is no better than the majority class: always answering 'deer'" in found["majority-class"]
    assert "'dog' (2 examples) is never predicted" in found["never-predicted"]
    assert "workload.class_sizes" in found["never-predicted"]
    assert "class_sizes" not in str(score([0] * 98 + [1] * 2, [0] * 100).find_warnings(balances=True))
    assert "fewer than 10: 'dog'" in found["few-examples"]


def test_a_model_that_finds_the_rare_class_is_not_called_as_poor_as_the_majority():
    found = score([0] * 380 + [1] * 20, [0] * 355 + [1] * 44 + [0])
    assert found.accuracy < found.confusion.baseline
    assert not warnings_of(found)


def test_a_good_model_gets_no_warning_unless_its_frames_are_of_few_scenes():
    true, predicted = [0, 1] * 100, [0, 1] * 90 + [1, 0] * 10
    assert not warnings_of(score(true, predicted))
    assert "200 in 4 groups" in warnings_of(score(true, predicted, [i // 50 for i in range(200)]))["few-examples"]
