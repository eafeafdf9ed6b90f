"""The ServerApp with workers in this process: what goes out, what is kept, and what a resumed run begins with."""

import shutil

import numpy as np
import pytest
from flwr.app import Context, RecordDict
from flwr.proto.node_pb2 import NodeInfo
from support.personal import keep_the_head

from neurofed import flower
from neurofed.errors import ConfigError
from neurofed.options import spec
from neurofed.storage import state_file
from server.models.versions import load_versions, roll_back
from server.rounds.checkpoint import CheckpointStore
from server.training.services import AppServices
from server.training_app import run_app
from worker.client_app import build_app

WORKERS = 2


class Enough(Exception):  # noqa: N818 (not an error: a wish)
    """Ends a run between two rounds."""


class LocalGrid:
    """Workers that are asked one after the other, each with a folder of its own."""

    def __init__(self, folder):
        self.folder, self.names, self.first = folder, set(), {}
        self._apps = {node_id: build_app() for node_id in range(10, 10 + WORKERS)}

    def get_nodes(self):
        return [NodeInfo(node_id=node_id, name=f"worker-{node_id}") for node_id in self._apps]

    def send_and_receive(self, messages, *, timeout=None):
        for message in list(messages):
            node_id = message.metadata.dst_node_id
            self.first = self.first or flower.to_numpy(message.content["arrays"])
            self.names |= set(flower.to_numpy(message.content["arrays"]))
            place = {"state-dir": str(self.folder / str(node_id)), "run-id": "r"}
            number = message.content["config"]["server-round"]
            flower.set_identity(1, node_id)
            task = flower.task_message(
                message.content, task_id="t", run_number=1, node_id=node_id, kind="train", group=str(number)
            )
            reply = self._apps[node_id](task, Context(1, node_id, place, RecordDict(), {}))
            yield reply
            flower.set_identity(1, flower.SERVER_NODE_ID)


def _trained(folder, rounds, stop_after=0, grid=None, **chosen):
    """The newest checkpoint of a run in `folder`, and the grid it ran on."""
    run = spec.default_spec()
    run.preset, run.trace, run.workers, run.rounds, run.seed = "tiny", False, WORKERS, rounds, 5
    small = {"train_clips": "16", "test_clips": "4", "local_epochs": "1", "frames": "2", "channels": "1"}
    run.settings.update(small)
    for name, value in chosen.items():
        setattr(run, name, value)
    checkpoints, grid, left = CheckpointStore(folder / "checkpoints"), grid or LocalGrid(folder), [stop_after]

    def between_rounds():
        left[0] -= 1
        if not left[0]:
            raise Enough

    services = AppServices(lambda _: None, checkpoints, between_rounds)
    if stop_after:
        with pytest.raises(Enough):
            run_app(services, grid, run, 1)
    else:
        run_app(services, grid, run, 1)
    return checkpoints.newest(), grid


def _bits(arrays):
    return {name: array.tobytes() for name, array in arrays.items()}


@pytest.fixture
def with_head(monkeypatch):
    keep_the_head(monkeypatch)


@pytest.mark.slow
@pytest.mark.parametrize("strategy", ["fedavg", "scaffold", "fedprox"])
def test_personal_parts_are_never_sent_and_a_resumed_run_has_the_same_bits(with_head, tmp_path, strategy):
    one, grid = _trained(tmp_path / "one", 1, strategy=strategy)
    whole, _ = _trained(tmp_path / "whole", 3, strategy=strategy)
    heads = {name for name in one.model if "readout" in name}
    assert heads
    assert grid.names == one.model.keys() - heads
    assert all(np.array_equal(whole.model[name], one.model[name]) for name in heads), "the initial ones"
    assert any(not np.array_equal(whole.model[name], one.model[name]) for name in grid.names)
    _trained(tmp_path / "cut", 3, stop_after=2, strategy=strategy)
    resumed, _ = _trained(tmp_path / "cut", 3, strategy=strategy)
    assert _bits(resumed.model) == _bits(whole.model)
    assert _bits(resumed.memory) == _bits(whole.memory)


@pytest.mark.slow
def test_personal_parts_of_a_lost_update_are_taken_back_and_untrained_ones_never_predict(with_head, tmp_path):
    taken = []

    class Losing(LocalGrid):
        def send_and_receive(self, messages, *, timeout=None):
            for reply in super().send_and_receive(messages):
                if (reply.metadata.group_id, reply.metadata.src_node_id) != ("2", 10):
                    yield reply

    grid = Losing(tmp_path)
    grid._apps[10] = build_app(lambda *_: None, spec.DEFAULT_CHIP, taken.append)
    _trained(tmp_path, 4, grid=grid, min_workers=1)
    heads = [_bits({name: a for name, a in model.weights.items() if "readout" in name}) for model in taken]
    assert [model.round_number for model in taken] == [1, 2, 3]
    assert heads[0] == heads[1] != heads[2]


@pytest.mark.slow
def test_a_run_continues_from_an_older_model(tmp_path):
    _trained(tmp_path, 4, stop_after=3, strategy="fedavgm")
    store = CheckpointStore(tmp_path / "checkpoints")
    older = load_versions(store)[1]
    roll_back(store, 1)
    newest, grid = _trained(tmp_path, 4, strategy="fedavgm")
    assert _bits(grid.first) == _bits(older.model)
    assert (newest.round_number, newest.model_round) == (4, 4)


def test_a_task_is_made_for_the_rounds_of_its_run(tmp_path):
    run = spec.default_spec()
    run.workload, run.preset, run.rounds = "interpolation", "tiny", 5
    run.settings["dp_noise"] = "1"
    with pytest.raises(ConfigError, match=r"set rounds=1, not 5"):
        run_app(AppServices(lambda _: None, CheckpointStore(tmp_path)), LocalGrid(tmp_path), run, 1)


@pytest.mark.slow
def test_a_run_starts_with_the_weights_of_another_and_keeps_them_for_a_restart(tmp_path):
    source, _ = _trained(tmp_path / "source", 1)
    whole, _ = _trained(tmp_path / "whole", 2, initial="source")
    fresh, _ = _trained(tmp_path / "fresh", 2)
    start, _ = state_file.read(tmp_path / "whole/checkpoints/round-000000.safetensors")
    assert _bits(start) == _bits(source.model)
    assert _bits(whole.model) != _bits(fresh.model)
    _trained(tmp_path / "cut", 2, stop_after=1, initial="source")
    (tmp_path / "cut/checkpoints/round-000001.safetensors").unlink()
    shutil.rmtree(tmp_path / "source")
    again, _ = _trained(tmp_path / "cut", 2, initial="source")
    assert _bits(again.model) == _bits(whole.model)
    with pytest.raises(ConfigError, match="'source' is neither a model file nor a run"):
        _trained(tmp_path / "late", 1, initial="source")
