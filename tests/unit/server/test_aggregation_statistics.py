"""Statistics of batch norms are far larger than weights, and are aggregated all the same."""

from itertools import permutations

import numpy as np
import pytest

from neurofed.errors import UpdateError
from neurofed.secagg.fixed import encode_weighted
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


def of(chosen, updates):
    state = chosen.init(model(1.0), 3)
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
    largest = Update(model(2.0**24), 1 << 22)
    np.testing.assert_equal(of(FEDAVG, [largest] * 3), largest.model)
    with pytest.raises(UpdateError, match=r"exceed 2\^37"):
        of(PARTIAL, [largest])
    with pytest.raises(UpdateError, match="could overflow"):
        encode_weighted(largest.model, 1, 3)


@pytest.mark.parametrize("name", ["fedavg", "median"])
@pytest.mark.parametrize("bad", [model(2.0**25), model(np.nan), model(500.0, weight=65.0)])
def test_a_refused_update_leaves_nothing_behind(name, bad):
    chosen = rule(name, {})
    state = chosen.add(chosen.init(model(1.0), 3), UPDATES[0])
    with pytest.raises(UpdateError):
        chosen.add(state, Update(bad, 10))
    np.testing.assert_equal(chosen.finish(state), UPDATES[0].model)


def test_growing_statistics_are_admitted_and_hide_no_weights():
    screen = NormScreen()
    screen.record_distances([screen.check_distance(model(1.0), model(900.0))])
    with pytest.raises(UpdateError, match="differs from the global model"):
        screen.check_distance(model(900.0), model(900.0, weight=60.0))
