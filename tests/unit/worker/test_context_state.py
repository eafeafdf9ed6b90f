"""A client's state in Flower's `Context` behaves like that in files."""

import numpy as np
import pytest
from flwr.app import RecordDict
from flwr.common.serde import recorddict_from_proto, recorddict_to_proto

from neurofed.transport.tensors import BFLOAT16
from worker.context_state import ContextStore
from worker.state import State, StateStore


def test_arrays_keep_their_order_types_and_bits_on_the_way():
    arrays = {
        "z": np.arange(6, dtype=np.float32).reshape(2, 3).T,
        "half": np.array([1.5, -3], BFLOAT16),
        "count": np.array(2**63, np.uint64),
        "none": np.zeros((0, 4), bool),
    }
    records = RecordDict()
    ContextStore(records).save("run", "x", State(1, arrays), follows=0)
    loaded = ContextStore(recorddict_from_proto(recorddict_to_proto(records))).load("run", "x", 2).arrays
    assert [(k, x.dtype, x.shape, x.tobytes()) for k, x in loaded.items()] == [
        (k, x.dtype, x.shape, x.tobytes()) for k, x in arrays.items()
    ]
    assert all(x.flags.writeable for x in loaded.values())


@pytest.mark.parametrize(
    "tasks",
    [
        pytest.param([(1, 0), (2, 1), (3, 2), (4, 3)], id="all accepted"),
        pytest.param([(1, 0), (2, 1), (3, 1), (4, 1), (5, 4)], id="two updates lost"),
        pytest.param([(1, 0), (2, 1), (2, 1), (7, 2)], id="a task repeated"),
    ],
)
def test_each_task_starts_from_the_same_state_as_with_files(tmp_path, tasks):
    records = RecordDict()
    for store in (StateStore(tmp_path), ContextStore(records)):
        for number, accepted in tasks:
            found = store.load("run", "x", accepted + 1)
            assert (found.arrays["round"] if found else 0) == accepted
            store.save("run", "x", State(number, {"round": np.array(number)}), follows=accepted)
        assert store.load("run", "other", 9) is None
    assert len(records) == 2
