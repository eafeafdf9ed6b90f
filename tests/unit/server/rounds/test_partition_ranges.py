"""The partitions of a tree are those of a flat federation: each exists once, whatever the sizes of the relays."""

import pytest

from neurofed.errors import DataError
from server.rounds.partition_ranges import number_partitions
from server.rounds.scheduling import FixedPartitions, GrowingPartitions


def describe(names, sizes, config=None, slots=None):
    """The entries of each worker's task."""
    slots = slots or FixedPartitions(len(names))
    assigned = slots.assign(names)
    ranges = number_partitions(slots, sizes, config or {})
    return {name: ranges.describe(slot) for name, slot in assigned.items()}


def test_three_levels_of_uneven_relays_number_each_partition_once():
    top = describe("abc", {"a": 1, "c": 5})
    below_c = describe("xy", {"x": 4}, top["c"])
    tasks = [
        *describe("k", {}, top["a"]).values(),
        top["b"],
        *describe("klmn", {}, below_c["x"]).values(),
        below_c["y"],
    ]
    assert tasks == [{"partition-id": number, "num-partitions": 7} for number in range(7)]


def test_a_late_relay_of_the_usual_size_changes_no_other_partition():
    complete = describe("ab", {"a": 3, "b": 3})
    assert describe("a", {"a": 3}, slots=FixedPartitions(2))["a"] == complete["a"]
    assert describe("ab", {"a": 0, "b": 3}) == complete


def test_a_relay_refuses_a_range_of_another_size_unless_its_workers_have_local_data():
    task = describe("a", {"a": 2})["a"]
    with pytest.raises(DataError, match="has 3 workers, but the run has 2 partitions for it"):
        describe("xyz", {}, task)
    assert describe("xyz", {}, task, GrowingPartitions())["z"] == {"partition-id": 2, "num-partitions": 3}
