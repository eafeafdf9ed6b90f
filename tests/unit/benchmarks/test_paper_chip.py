"""The cost model beside its schedule, and beside the authors' simulator."""

import pytest
from support.common import need

from benchmarks.paper_chip import HIGHEST_RATIO, LOWEST_RATIO, TIMED_NETWORKS, compare_energy, compare_times
from neuro_engine.cost.networks import NetworkShape
from neuro_engine.geometry import Geometry


@pytest.mark.slow
@pytest.mark.parametrize("name", TIMED_NETWORKS)
def test_the_formula_is_within_15_percent_of_the_schedule(name) -> None:
    found = compare_times(name, (4, 7, 13, 20, 32))
    assert LOWEST_RATIO <= found["least_ratio"] <= found["most_ratio"] <= HIGHEST_RATIO


@pytest.mark.slow
def test_dense_energy_agrees_with_the_port_of_the_authors_simulator():
    need("spikingjelly", "interop")
    layers = {
        "rgb": Geometry(3, 32, (8, 8), (8, 8), (3, 3), steps=4),
        "strided": Geometry(32, 64, (8, 8), (4, 4), (3, 3), steps=4),
    }
    rows = compare_energy(NetworkShape("small", layers, "batch", values=frozenset({"rgb"})))
    assert [LOWEST_RATIO <= row["ratio_without_batch_norm"] <= HIGHEST_RATIO for row in rows] == [True] * 3, rows
    # We do not count the arithmetic of batch norm. In layers this narrow it matters, as the manual says.
    assert rows[0]["ratio"] == pytest.approx(0.848, abs=0.001)
