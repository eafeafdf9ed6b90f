"""The stored models of a run, and what follows after the way back to an older one."""

import numpy as np
import pytest

from neurofed.errors import CheckpointError
from server.models.versions import load_versions, roll_back
from server.rounds.checkpoint import KEEP_CHECKPOINTS, Checkpoint, CheckpointStore


def save(store, number):
    memory = {"momentum/w": np.full(2, number, np.float32), "sent/model/w": np.full(2, 10 * number, np.float32)}
    store.save(Checkpoint(number, {"w": np.full(2, number, np.float32)}, {"speeds": number}, memory))


@pytest.fixture
def store(tmp_path):
    store = CheckpointStore(tmp_path)
    for number in range(1, 6):
        save(store, number)
    return store


def test_a_run_goes_on_with_its_next_round_from_the_older_model(store):
    assert list(load_versions(store)) == [5, 4, 3]
    roll_back(store, 3)
    newest = store.newest()
    assert (newest.round_number, newest.model_round, newest.model["w"][0]) == (5, 3, 3)
    assert newest.state["speeds"] == 5
    assert {name: array[0] for name, array in newest.memory.items()} == {"momentum/w": 3, "sent/model/w": 50}
    assert list(load_versions(store)) == [3, 4, 5]


def test_a_memory_that_the_workers_share_stays_the_newest(store):
    roll_back(store, 3, keep_memory=True)
    assert (store.newest().model["w"][0], store.newest().memory["momentum/w"][0]) == (3, 5)


def test_the_newer_models_stay_until_they_are_old(store):
    roll_back(store, 3)
    roll_back(store, 4)
    assert list(load_versions(store)) == [4, 3, 5]
    roll_back(store, 5)
    assert store.newest().model["w"][0] == 5
    roll_back(store, 3)
    for number in range(6, 5 + KEEP_CHECKPOINTS):
        save(store, number)
    assert set(load_versions(store)) == {3, 5, *range(6, 5 + KEEP_CHECKPOINTS)}
    save(store, 5 + KEEP_CHECKPOINTS)
    assert list(load_versions(store)) == [5 + KEEP_CHECKPOINTS - number for number in range(KEEP_CHECKPOINTS)]
    assert len(list(store.folder.iterdir())) == KEEP_CHECKPOINTS


def test_a_model_that_is_not_stored(store, tmp_path):
    with pytest.raises(CheckpointError, match=r"round 1 is not stored; stored rounds: 5, 4, 3"):
        roll_back(store, 1)
    with pytest.raises(CheckpointError, match=r"round 1 is not stored; stored rounds: none"):
        roll_back(CheckpointStore(tmp_path / "empty"), 1)
