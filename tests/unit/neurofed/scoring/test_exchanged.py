"""Exchanged classes, and the interval of a mean."""

import pytest

from neurofed.scoring.exchanged import describe_exchanged, find_exchanged
from neurofed.scoring.paired import compute_mean_interval
from neurofed.scoring.scores import Confusion
from neurofed.v1.control_pb2 import ExchangedClasses


@pytest.mark.parametrize(
    ("matrix", "pair"),
    [
        ([[9, 0, 0], [0, 0, 3], [1, 2, 0]], (1, 2)),
        ([[9, 0, 0], [0, 0, 9], [0, 0, 9]], None),  # the model leans to one class
        ([[9, 0, 0], [0, 5, 5], [0, 5, 5]], None),  # it cannot tell them apart
        ([[9, 0, 0], [0, 0, 1], [0, 1, 0]], None),
    ],
)
def test_two_classes_are_exchanged_if_each_is_mostly_taken_for_the_other(matrix, pair):
    cells = {(i, j): count for i, row in enumerate(matrix) for j, count in enumerate(row) if count}
    assert find_exchanged(Confusion.from_cells("abc", cells)) == pair


def test_a_pair_of_most_sites_is_blamed_on_the_model():
    found = [ExchangedClasses(site=site, classes=["a", "b"]) for site in ("x", "y")]
    assert describe_exchanged(found, 3).startswith("The model takes 'a' and 'b' for each other at 2 of 3 sites")
    assert describe_exchanged(found, 9).startswith("At x, the classes 'a' and 'b' seem exchanged. At y,")
    assert describe_exchanged([ExchangedClasses(site="x")], 3).startswith("At x, two classes seem exchanged")


def test_the_interval_of_a_mean_is_students():
    half = 2.776 * (2.5 / 5) ** 0.5  # the tabulated quantile for four degrees of freedom
    assert compute_mean_interval([1, 2, 3, 4, 5]) == pytest.approx((3 - half, 3 + half), abs=0.005)
