import functools

import pytest

from workloads.training.stored_values import NotStorableError, pack_values, unpack_values


def nest(depth):
    return functools.reduce(lambda inner, _: {"next": inner}, range(depth), 1.5)


def test_nested_values_are_either_read_back_or_not_stored():
    assert unpack_values(pack_values({"chain": nest(20)})) == {"chain": nest(20)}
    for depth in (21, 5000):
        with pytest.raises(NotStorableError, match="'chain' holds lists or dicts that are nested too deeply"):
            pack_values({"chain": nest(depth)})
