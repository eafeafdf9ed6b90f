"""Which worker trains on which part."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from server.rounds.scheduling import FixedPartitions


def _parts(count, **holders):
    parts = FixedPartitions(count)
    parts.by_worker = dict(holders)
    return parts


def test_parts_are_given_by_name():
    assert _parts(3).assign(["c", "a", "b"]) == {"a": 0, "b": 1, "c": 2}


def test_a_worker_keeps_its_part_and_newcomers_take_what_is_free():
    assert _parts(3, b=2).assign(["a", "b", "c", "d"]) == {"a": 0, "b": 2, "c": 1}


def test_nobody_takes_the_part_of_one_that_is_away_while_another_is_free():
    assert _parts(2, b=0).assign(["a"]) == {"a": 1}


def test_one_that_returns_before_anybody_took_its_part_has_it_again():
    parts = _parts(2, a=0, b=1)
    assert parts.assign(["b"]) == {"b": 1}
    assert parts.assign(["a", "b"]) == {"a": 0, "b": 1}


def test_one_that_returns_later_stands_by_until_a_part_is_left():
    parts = _parts(2, a=0, b=1)
    assert parts.assign(["b", "c"]) == {"b": 1, "c": 0}
    assert parts.assign(["a", "b", "c"]) == {"b": 1, "c": 0}
    assert parts.assign(["a", "c"]) == {"a": 1, "c": 0}


names = st.sampled_from("abcdefgh")


@pytest.mark.slow
@given(st.integers(1, 5), st.lists(st.sets(names), max_size=8))
def test_no_part_is_given_twice_and_none_lies_idle_while_a_worker_does(count, history):
    parts, before = FixedPartitions(count), {}
    for present in history:
        given_now = parts.assign(present)
        assert len(set(given_now.values())) == len(given_now) == min(count, len(present))
        assert set(given_now) <= present
        assert set(given_now.values()) <= set(range(count))
        assert all(given_now[name] == part for name, part in before.items() if name in present)
        before = given_now


@pytest.mark.slow
@given(st.integers(1, 4), st.lists(st.lists(names, unique=True), max_size=6), st.randoms(use_true_random=False))
def test_it_is_a_function_of_who_is_there(count, history, shuffler):
    one, other = FixedPartitions(count), FixedPartitions(count)
    for present in history:
        shuffled = list(present)
        shuffler.shuffle(shuffled)
        assert one.assign(present) == other.assign(shuffled)
