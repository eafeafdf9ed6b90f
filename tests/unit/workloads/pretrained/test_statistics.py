"""The statistics of features, against the same computations on the pooled examples."""

import numpy as np
import pytest
import torch

from neurofed.errors import DataError, UpdateError
from workloads.data.dataset import ArrayDataset
from workloads.pretrained.example_sums import ExampleReader, sum_examples
from workloads.pretrained.statistics import FALSE_ALARM_RATE, FeatureStatistics

FEATURES, CLASSES, LIMIT = 300, 4, 32.0


def draw(count, seed):
    """Correlated features with heavy tails, like those of a network."""
    world, rng = np.random.default_rng(0), np.random.default_rng(seed)
    mixing = world.normal(size=(FEATURES, FEATURES)) / np.arange(1, FEATURES + 1)[:, None] ** 0.5
    centres, labels = world.normal(size=(CLASSES, FEATURES)) * 0.1, np.arange(count) % CLASSES
    noise = rng.normal(size=(count, FEATURES)) @ mixing * rng.lognormal(0, 0.2, (count, 1)) / 2
    return torch.tensor((4 + centres[labels] + noise).clip(0, LIMIT)).float(), torch.tensor(labels)


def fit(x, y, parts=None, classes=CLASSES, **options):
    statistics, parts = FeatureStatistics(x.shape[1], classes, LIMIT), parts or [torch.arange(len(y))]

    def add(step):
        return sum(statistics.compute_sums(step, [(x[i], y[i]) for i in part.split(50)]) for part in parts)

    head = statistics.apply_totals(0, add(0), **options)
    statistics.apply_totals(1, add(1))
    return statistics, head


@pytest.mark.slow
def test_the_head_is_central_ridge_regression_with_the_term_of_least_cross_validation_error():
    x, y = draw(320, 1)
    x = (x * 1024).round() / 1024  # the sums round them like this
    y[:80] = y[:80].roll(1)  # wrong labels need a ridge term above the smallest
    statistics, head = fit(x, y)
    z, targets = statistics(x).double(), torch.eye(CLASSES).double()[y]

    def solve(ridge):
        inverse = (z.T @ z + len(z) * ridge * torch.eye(FEATURES)).inverse()
        hat = z @ inverse @ z.T + 1 / len(z)
        return (inverse @ z.T @ targets).T, (targets - hat @ targets).square().sum() / (len(z) - hat.trace()) ** 2

    weight, error = solve(head.ridge)
    assert torch.allclose(head.weight.double(), weight, atol=1e-4)
    assert head.bias.tolist() == [0.25] * CLASSES
    assert error < min(solve(head.ridge * factor)[1] for factor in (2**-0.5, 2**0.5, 8))


@pytest.mark.slow
def test_the_model_has_the_same_bits_whoever_has_which_class():
    x, y = draw(600, 1)
    one, one_head = fit(x, y)
    many, many_head = fit(x, y, [(y == label).nonzero().flatten() for label in range(CLASSES)])
    assert torch.equal(one_head.weight, many_head.weight)
    assert all(torch.equal(tensor, many.state_dict()[name]) for name, tensor in one.state_dict().items())


@pytest.mark.slow
@pytest.mark.parametrize("examples", [100, FEATURES, 1200])
def test_the_threshold_holds_on_new_examples_however_many_features_there_are(examples):
    statistics, _ = fit(*draw(examples, 1))
    new, _ = draw(2000, 2)
    marked = float((statistics.unknown_scores(new) > 1).float().mean())
    assert abs(marked - FALSE_ALARM_RATE) < 2 * (FALSE_ALARM_RATE / examples) ** 0.5 + 0.01
    assert (statistics.unknown_scores(new + 2 * (-1) ** torch.arange(FEATURES)) > 1).float().mean() > 0.9


def test_there_is_no_detector_without_totals():
    assert FeatureStatistics(3, 2, LIMIT).unknown_scores(torch.ones(1, 3)) is None


def test_values_beyond_the_limit_are_clipped_and_those_that_are_not_finite_refused():
    statistics, labels = FeatureStatistics(2, 2, 1.0), torch.tensor([1])
    sums = statistics.compute_sums(0, [(torch.tensor([[1e9, -0.5]]), labels)])
    assert sums.tolist() == [1 << 30, -(1 << 29), 1 << 28, 0, 0, 1 << 15, -(1 << 14), 0, 1]
    with pytest.raises(DataError, match="not finite"):
        statistics.compute_sums(0, [(torch.tensor([[0, torch.nan]]), labels)])


@pytest.mark.slow
def test_a_balanced_head_finds_a_rare_class_and_never_an_absent_one():
    x, y = draw(400, 1)
    keep = (y > 0) | (torch.arange(len(y)) < 24)
    new, labels = draw(400, 2)
    recalls = []
    for balanced in (False, True):
        statistics, head = fit(x[keep], y[keep], classes=CLASSES + 1, balanced=balanced)
        predicted = (statistics(new) @ head.weight.T + head.bias).argmax(1)
        assert predicted.max() < CLASSES
        recalls.append(float((predicted[labels == 0] == 0).float().mean()))
    assert recalls[1] > recalls[0] + 0.2


def test_identical_examples_give_a_finite_model():
    statistics, head = fit(torch.ones(3, 5), torch.tensor([0, 1, 1]), classes=2)
    assert (statistics(torch.ones(1, 5)) @ head.weight.T + head.bias).argmax() == 1
    assert (statistics.unknown_scores(torch.tensor([[1.0] * 5, [2.0] * 5])) > 1).tolist() == [False, True]


@pytest.mark.parametrize("step", [0, 1])
def test_impossible_totals_are_refused(step):
    statistics, _ = fit(*draw(20, 1))
    for low in (-(2**63), 0):
        with pytest.raises(UpdateError, match="wrong feature statistics"):
            statistics.apply_totals(step, np.random.default_rng(0).integers(low, 2**63, statistics.sum_sizes[step]))


@pytest.mark.slow
def test_the_threshold_holds_if_examples_come_in_groups_of_near_copies():
    scenes, labels = draw(150, 1)
    x = scenes.repeat(4, 1) + 0.05 * torch.randn(600, FEATURES, generator=torch.Generator().manual_seed(0))
    dataset, (statistics, _) = ArrayDataset(x.numpy(), labels.repeat(4)), fit(x, labels.repeat(4))
    new, marked = draw(1000, 2)[0], []
    for dataset.groups in (None, [str(n % 150) for n in range(600)]):
        sums = sum_examples(statistics, 1, ExampleReader(dataset, range(600), stack_features, 50, lambda *_: None))
        statistics.apply_totals(1, sums)
        marked.append(float((statistics.unknown_scores(new) > 1).float().mean()))
    assert marked[0] > 0.3
    without_copies = float((fit(scenes, labels)[0].unknown_scores(new) > 1).float().mean())
    assert abs(marked[1] - without_copies) < FALSE_ALARM_RATE


def stack_features(examples):
    return torch.tensor(np.stack([features for features, _ in examples]))


@pytest.mark.slow
def test_balancing_does_not_let_the_noise_of_a_rare_class_win():
    x, y = draw(400, 1)
    keep, (new, labels), found = (y > 0) | (torch.arange(len(y)) < 20), draw(800, 2), []
    for balanced in (False, True):
        statistics, head = fit(x[keep], y[keep], balanced=balanced)
        predicted = (statistics(new) @ head.weight.T + head.bias).argmax(1)
        found.append(float((predicted == labels).float().mean()))
    assert found[1] > found[0]
    assert (predicted[labels > 0] == 0).float().mean() < 0.15, "dividing by the whole share gives 0.4"


@pytest.mark.slow
@pytest.mark.parametrize("discriminant", [False, True])
@pytest.mark.parametrize(("rare", "is_balanced"), [(20, False), (19, True)])
def test_a_head_is_balanced_by_default_if_a_class_is_under_half_of_the_largest(discriminant, rare, is_balanced):
    x, y = draw(400, 1)
    keep = torch.cat([(y == label).nonzero()[: 40 if label else rare, 0] for label in range(CLASSES)])
    heads = {one: fit(x[keep], y[keep], balanced=one, discriminant=discriminant)[1] for one in (None, False, True)}
    assert torch.equal(heads[None].weight, heads[is_balanced].weight)
    assert torch.equal(heads[None].bias, heads[is_balanced].bias)
    assert heads[True].bias[0] > heads[False].bias[0]
