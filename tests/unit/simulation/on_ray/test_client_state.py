"""A client's state folder changes on the driver as if the task had run there."""

import numpy as np
import pytest

from neurofed.simulation.on_ray.client_state import apply_changes, collect_changes, lay_out_state, read_state
from worker.state import State, StateStore

NAME = "control-part-00003"


def read_files(folder):
    return {path.relative_to(folder): path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def train(folder, round_number, state_round):
    store = StateStore(folder)
    earlier = store.load("r", NAME, state_round + 1)
    total = round_number + 10 * (earlier.arrays["x"] if earlier else np.zeros(1))
    store.save("r", NAME, State(round_number, {"x": total}), follows=state_round)


@pytest.mark.parametrize("last", [(6, 5), (6, 3), (4, 3)], ids=["next round", "lost updates", "repeated round"])
def test_tasks_on_changing_nodes_leave_the_files_of_one_machine(tmp_path, last):
    here, driver = tmp_path / "here", tmp_path / "driver"
    for index, (round_number, state_round) in enumerate([*((number, number - 1) for number in range(1, 6)), last]):
        train(here, round_number, state_round)
        config = {"partition-id": 3, "num-partitions": 4, "server-round": round_number, "state-round": state_round}
        files = read_state(driver, "r", [config])
        lay_out_state(node := tmp_path / f"node-{index}", files)
        train(node, round_number, state_round)
        changes = collect_changes(node, files)
        apply_changes(driver, changes)
        assert len(changes.written) == 1
        sent = [name for name, content in files.items() if content]
        assert min(sent, default=None) == (f"r/{NAME}/round-{state_round:06d}.safetensors" if index else None)
    assert read_files(driver) == read_files(here)
    assert driver.stat().st_mode & 0o077 == 0
