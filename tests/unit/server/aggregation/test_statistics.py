"""Statistics of batch norms are far larger than weights, and are aggregated all the same."""

from itertools import permutations

import numpy as np
import pytest

from neurofed.errors import ConfigError, UpdateError
from neurofed.secagg.fixed_point import encode_weighted, find_large_tensors
from neurofed.transport.tensors import require_aggregable
from server.aggregation import rule
from server.aggregation.base import Update
from server.aggregation.fedavg import FEDAVG
from server.aggregation.tree import PARTIAL, TREE
from server.privacy.secagg import compute_mean
from server.rounds.admission import NormScreen


def model(variance, weight=1.0):
    values = {"w": [weight] * 4, "n.running_mean": [-variance / 7, 0.1], "n.running_var": [variance, 1e-3]}
    return {name: np.array(numbers, np.float32) for name, numbers in values.items()}


UPDATES = [Update(model(68.85), 300), Update(model(3.3), 200), Update(model(9876.5), 100)]


def of(chosen, updates, first=None):
    state = chosen.init(first or model(1.0), 3)
    for update in updates:
        state = chosen.add(state, update)
    return chosen.finish(state)


@pytest.mark.parametrize("name", ["fedavg", "fedavgm", "fedadam"])
def test_large_statistics_have_their_mean_in_any_order(name):
    for order in permutations(UPDATES):
        for key, found in of(rule(name, {}), order).items():
            mean = sum(update.model[key].astype(np.float64) * update.examples for update in UPDATES) / 600
            np.testing.assert_array_equal(found, mean.astype(np.float32))


def test_relays_and_masks_give_the_same_bits():
    flat = of(FEDAVG, UPDATES)
    np.testing.assert_equal(of(TREE, [UPDATES[0], Update(of(PARTIAL, UPDATES[1:]), 300)]), flat)
    total = sum(encode_weighted(update.model, update.examples, 3) for update in UPDATES)
    np.testing.assert_equal(compute_mean(total, model(1.0), 3)[0], flat)


def test_the_largest_statistics_overflow_nowhere():
    largest = Update(model(2.0**37), 1 << 22)
    np.testing.assert_equal(of(FEDAVG, [largest] * 3), largest.model)
    np.testing.assert_equal(of(TREE, [Update(of(PARTIAL, [largest] * 2), 1 << 23)]), largest.model)
    with pytest.raises(UpdateError, match="could overflow"):
        encode_weighted(largest.model, 1, 3)  # as a small tensor


@pytest.mark.parametrize("start", [-65.0, 1000.0, 1e6])
def test_large_parameters_and_statistics_have_the_same_exact_mean_by_every_way(start):
    first = model(1.0, start)
    updates = [Update(model(3e9 * share, start * (1 + share)), 9000 + n) for n, share in enumerate((0.1, 1e-9, 0.7))]
    examples = sum(update.examples for update in updates)
    flat = of(FEDAVG, updates, first)
    for key, found in flat.items():
        mean = sum(update.model[key].astype(np.float64) * update.examples for update in updates) / examples
        np.testing.assert_array_equal(found, mean.astype(np.float32))
    relayed = Update(of(PARTIAL, updates[1:], first), examples - updates[0].examples)
    np.testing.assert_equal(of(TREE, [updates[0], relayed], first), flat)
    large = find_large_tensors(first)
    total = sum(encode_weighted(update.model, update.examples, 3, large) for update in updates)
    np.testing.assert_equal(compute_mean(total, first, 3, large)[0], flat)
    np.testing.assert_equal(of(rule("median"), updates, first), updates[0].model)
    for name in ("fedavg", "median"):
        with pytest.raises(UpdateError, match="expected values of at most"):
            of(rule(name), [Update(model(1.0, 5 * start), 1)], first)


@pytest.mark.parametrize("value", [-np.inf, np.nan, 1e12])
def test_an_initial_model_that_cannot_be_averaged_is_refused(value):
    require_aggregable(model(1e10, -1e6))
    with pytest.raises(ConfigError, match="tensor 'w' of the initial model"):
        require_aggregable(model(1.0, value))


@pytest.mark.parametrize("name", ["fedavg", "median"])
@pytest.mark.parametrize("bad", [model(2.0**38), model(np.nan), model(500.0, weight=65.0)])
def test_a_refused_update_leaves_nothing_behind(name, bad):
    chosen = rule(name, {})
    state = chosen.add(chosen.init(model(1.0), 3), UPDATES[0])
    with pytest.raises(UpdateError):
        chosen.add(state, Update(bad, 10))
    np.testing.assert_equal(chosen.finish(state), UPDATES[0].model)


def test_growing_statistics_are_admitted_and_hide_no_weights():
    NormScreen().check_distance(model(1.0, 0.1), model(1e10, 0.2))
    screen = NormScreen()
    screen.record_distances([screen.check_distance(model(1.0), model(900.0))])
    with pytest.raises(UpdateError, match="differs from the global model"):
        screen.check_distance(model(900.0), model(900.0, weight=60.0))
