"""The noise of `--privacy dp-examples`, and its epsilon against formulas that do not use the accountant."""

import math

import numpy as np
import pytest
from scipy import stats

from neurofed.privacy import discrete_gaussian, guarantee
from neurofed.privacy.discrete_gaussian import MAX_SIGMA, sample_discrete_gaussian
from neurofed.privacy.guarantee import Guarantee, compute_spent_epsilon


def compute_probabilities(sigma, end):
    weights = np.exp(-(np.arange(-end, end + 1) ** 2) / (2 * sigma**2))
    return weights / weights.sum()


@pytest.fixture
def seeded_source(monkeypatch):
    monkeypatch.setattr(discrete_gaussian.os, "urandom", np.random.default_rng(0).bytes)


@pytest.mark.slow
@pytest.mark.parametrize("sigma", [1, 3])
def test_each_integer_has_its_probability(sigma, seeded_source):
    end, noise = 3 * sigma, sample_discrete_gaussian(sigma, 60_000)
    expected = np.bincount(np.arange(-40, 41).clip(-end, end) + end, compute_probabilities(sigma, 40))
    assert stats.chisquare(np.bincount(noise.clip(-end, end) + end), len(noise) * expected).pvalue > 0.001


def test_the_largest_noise_is_normal_and_has_random_low_bits(seeded_source):
    noise = sample_discrete_gaussian(MAX_SIGMA, 30_000)
    assert stats.kstest(noise / MAX_SIGMA, "norm").pvalue > 0.001
    assert stats.chisquare(np.bincount(noise % 16)).pvalue > 0.001


def test_the_noise_comes_from_the_system_alone(monkeypatch):
    def draw(seed):
        monkeypatch.setattr(discrete_gaussian.os, "urandom", np.random.default_rng(seed).bytes)
        return sample_discrete_gaussian(1000, 20).tolist()

    assert draw(1) == draw(1) != draw(2)


@pytest.mark.parametrize(("epsilon", "honest"), [(0.5, 4), (3, 4), (8, 1)])
def test_forty_sums_have_the_epsilon_of_the_formula(epsilon, honest):
    promise = Guarantee(epsilon, 1e-5, 5, 4, honest)
    sigma = promise.choose_sigma(promise.allowance / 40)
    mu = math.sqrt(40 / honest) * guarantee.SENSITIVITY / sigma  # Dong, Roth and Su 2022, corollary 2.13
    delta = stats.norm.cdf(mu / 2 - epsilon / mu) - math.exp(epsilon) * stats.norm.cdf(-mu / 2 - epsilon / mu)
    assert 0.999e-5 < delta <= 1e-5
    assert 0.9999 * epsilon < compute_spent_epsilon(40 * promise.compute_spending(sigma), 1e-5) <= epsilon


@pytest.mark.parametrize("shift", [1, 30, 90])
def test_epsilon_holds_for_the_exact_distribution_of_four_workers_least_noise(shift, monkeypatch):
    monkeypatch.setattr(guarantee, "SENSITIVITY", shift)
    one = compute_probabilities(guarantee.MIN_SIGMA, 700)
    total = np.convolve(np.convolve(one, one), np.convolve(one, one))
    promise = Guarantee(3, 1e-5, 5, 4, 4)
    epsilon = compute_spent_epsilon(promise.compute_spending(guarantee.MIN_SIGMA), 1e-5)
    assert 0.9e-5 < (total - math.exp(epsilon) * np.roll(total, shift)).clip(0).sum() <= 1e-5
    assert promise.compute_spending(guarantee.MIN_SIGMA - 1) == math.inf
