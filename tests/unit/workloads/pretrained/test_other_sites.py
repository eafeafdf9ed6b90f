"""The head of the other sites, which one site derives from a stored discriminant and its own sums."""

import pytest
import torch

from workloads.pretrained.other_sites import fit_other_sites
from workloads.pretrained.statistics import FeatureStatistics

FEATURES, CLASSES = 120, 4


def draw_sites():
    """Four sites with fewer examples than features. The first has exchanged the classes 0 and 1."""
    generator = torch.Generator().manual_seed(0)
    centres = 0.8 * torch.randn(CLASSES, FEATURES, generator=generator)
    truth = torch.tensor([0, 0, 0, 1, 1, 1, 2, 2, 3, 3, 3, 3])
    sites = [(centres[truth] + torch.randn(len(truth), FEATURES, generator=generator), truth) for _ in range(4)]
    return [(sites[0][0], torch.tensor([1, 0, 2, 3])[truth]), *sites[1:]]


@pytest.mark.parametrize("balanced", [False, True])
def test_it_equals_a_ridge_regression_on_the_examples_of_the_others(balanced):
    sites, statistics = draw_sites(), FeatureStatistics(FEATURES, CLASSES, 8.0)
    sums = [statistics.compute_sums(0, [site]) for site in sites]
    head = statistics.apply_totals(0, sum(sums), balanced=balanced, discriminant=True)
    fitted = fit_other_sites(statistics, 3 * head.weight, 3 * head.bias, sums[0])

    others = statistics(torch.cat([features for features, _ in sites[1:]]))
    targets = torch.eye(CLASSES)[torch.cat([labels for _, labels in sites[1:]])]
    centred = others - others.mean(0)
    products = centred.T @ centred + statistics.ridge * len(others) * torch.eye(FEATURES)
    own = statistics(sites[0][0])
    expected = (own - others.mean(0)) @ torch.linalg.solve(products, centred.T @ targets) + targets.mean(0)
    scores = own @ fitted.weight.T + fitted.bias
    torch.testing.assert_close(scores, expected, atol=0.05, rtol=0)
    assert torch.equal(scores.argmax(1), sites[1][1])


def test_there_is_none_for_a_trained_head_or_for_a_single_site():
    sites, statistics = draw_sites(), FeatureStatistics(FEATURES, CLASSES, 8.0)
    sums = [statistics.compute_sums(0, [site]) for site in sites]
    head = statistics.apply_totals(0, sum(sums), balanced=True, discriminant=True)
    assert fit_other_sites(statistics, head.weight, head.bias, sum(sums)) is None
    assert fit_other_sites(statistics, head.weight, head.bias + torch.arange(CLASSES), sums[0]) is None
