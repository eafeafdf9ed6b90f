"""One example or group changes a worker's sums by at most the sensitivity, whatever the aggregator asks."""

from dataclasses import replace

import numpy as np
import pytest

from neuro_engine.trace import Engine, Trace
from neurofed.errors import DataError
from neurofed.privacy.guarantee import SENSITIVITY
from workloads.pretrained.private.head import NoisyTotal, PrivateHead
from workloads.pretrained.private.sums import CLIP, PrivateExamples, Query, Step, compute_sums

FEATURES, CLASSES = 96, 3


def make_examples(sizes):
    rng, count = np.random.default_rng(0), sum(sizes)
    labels = rng.integers(CLASSES, size=count)
    features = 3 + rng.normal(size=(count, FEATURES)) + 5 * np.eye(CLASSES, FEATURES)[labels]
    units = [part.tolist() for part in np.split(np.arange(count), np.cumsum(sizes)[:-1])]
    return PrivateExamples(features.astype(np.float16), labels, units)


def make_query(step, scale=1.0, weight=1.0):
    rng = np.random.default_rng(1)
    axes, weights = rng.normal(size=(2, FEATURES)) / 10, weight * rng.normal(size=(CLASSES, FEATURES))
    return Query(step, np.full(FEATURES, 3.0), np.full(FEATURES, scale), axes, weights, np.zeros(CLASSES))


@pytest.mark.slow
@pytest.mark.parametrize("step", Step)
def test_the_largest_change_by_one_unit_is_the_sensitivity(step):
    examples, changes = make_examples([1] * 70 + [2, 2, 7, 32, 100]), []
    examples.features[0], examples.features[1, 0], examples.features[2] = np.nan, np.inf, 3
    examples.features[3], examples.features[4] = 3 + 6e4 * np.eye(FEATURES)[0], 4  # rounding lengthens the second
    examples.features[-100:], examples.labels[-100:] = examples.features[5], 0
    for query in (make_query(step), make_query(step, 1e-3, 1e30), make_query(step, 0.0)):
        whole = compute_sums(query, examples)
        for index in (0, 1, 2, 3, 4, 5, 70, 72, 73, 74):
            others = [unit for other, unit in enumerate(examples.units) if other != index]
            change = whole - compute_sums(query, replace(examples, units=others))
            np.testing.assert_equal(change, compute_sums(query, replace(examples, units=[examples.units[index]])))
            changes.append(int((change**2).sum()))
    assert (0.97 * SENSITIVITY) ** 2 < max(changes) <= SENSITIVITY**2


def test_the_engines_compute_and_count_the_clipped_gradients():
    examples, query, trace = make_examples([1] * 20 + [5]), make_query(Step.GRADIENT, weight=5.0), Trace()
    query = replace(query, axes=query.axes[:0], offsets=-np.arange(CLASSES, dtype=float))
    inputs = examples.features - query.mean
    inputs /= np.linalg.norm(inputs, axis=1, keepdims=True)
    odds = np.exp(inputs @ query.weight.T + query.offsets)
    errors = odds / odds.sum(1, keepdims=True) - np.eye(CLASSES)[examples.labels]
    gradients = [errors[unit].T @ inputs[unit] / len(unit) for unit in examples.units]
    expected = sum(gradient / max(CLIP, np.linalg.norm(gradient)) for gradient in gradients)
    found = compute_sums(query, examples, trace=trace) / SENSITIVITY
    assert np.linalg.norm(found - expected) < 0.03 * np.linalg.norm(expected)
    assert [trace.count("head", one).dense_ops for one in (Engine.FP, Engine.WG)] == [25 * CLASSES * FEATURES] * 2


@pytest.mark.slow
@pytest.mark.parametrize(("noise", "axes"), [(3.0, 0), (0.1, 8)])
def test_the_head_learns_and_marks_few_of_its_examples_as_unknown(noise, axes):
    examples, rng = make_examples([1] * 200), np.random.default_rng(2)

    def release(query, _share):
        return NoisyTotal(compute_sums(query, examples) / SENSITIVITY + rng.normal(0, noise, query.shape), noise)

    head = PrivateHead.start(np.full(FEATURES, 2.5), 1.0, np.ones(FEATURES), CLASSES, release)
    for left in range(5, 0, -1):
        head.descend(release, left, 5)
    head = PrivateHead.from_arrays(head.arrays)
    standardised = (examples.features - head.mean) / head.scale
    assert len(head.axes) == axes
    assert ((standardised @ head.logit_weight.T).argmax(1) == examples.labels).mean() > 0.9
    assert ((standardised**2).sum(1) > head.threshold).mean() < 0.1
    assert ((2 * standardised) ** 2).sum(1).min() > head.threshold


@pytest.mark.slow
@pytest.mark.parametrize(("rare", "noise", "is_balanced"), [(10, 1.0, True), (10, 60.0, False), (100, 10.0, False)])
def test_the_head_is_balanced_if_the_classes_differ_by_more_than_the_noise(rare, noise, is_balanced):
    examples, rng = make_examples([1] * 100 * CLASSES), np.random.default_rng(2)
    dropped = set(np.flatnonzero(examples.labels == 0)[rare:])
    examples = replace(examples, units=[unit for unit in examples.units if unit[0] not in dropped])

    def release(query, _share):
        return NoisyTotal(compute_sums(query, examples) / SENSITIVITY + rng.normal(0, noise, query.shape), noise)

    head = PrivateHead.start(np.full(FEATURES, 2.5), 1.0, np.ones(FEATURES), CLASSES, release)
    assert head.offsets.any() == is_balanced
    if is_balanced:
        assert np.exp(head.offsets[0]) == pytest.approx(0.1, abs=0.03)
        stored = {name: array for name, array in head.arrays.items() if name != "offsets"}
        assert not PrivateHead.from_arrays(stored).offsets.any(), "a stored run continues as it began"


@pytest.mark.parametrize("change", [{"mean": np.full(FEATURES, np.nan, np.float32)}, {"weight": np.zeros(3)}, {}])
def test_a_question_that_does_not_fit_is_refused(change):
    with pytest.raises(DataError, match="expected one of the steps"):
        Query.parse("mean" if change else "labels", make_query(Step.MEAN).arrays | change, CLASSES, FEATURES)
