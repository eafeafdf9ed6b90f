"""Neither the machine that gets a node's task, nor the number that Flower draws for the node, changes the model."""

import copy
import json

import pytest
from flwr.app import ConfigRecord, Context, Error, Message, RecordDict
from flwr.clientapp import ClientApp
from flwr.proto.node_pb2 import NodeInfo
from support.pictures import pictures

from neurofed import flower
from neurofed.errors import RunFailedError
from neurofed.storage import frozen_store
from neurofed.transport.record_names import FROZEN_FILE
from neurofed.v1.monitor_pb2 import RunNoted
from server.flower_runtime.app import RUNS_VARIABLE, run_alone
from server.flower_runtime.frozen_files import FrozenFileSender
from server.flower_runtime.grid import ObservedGrid
from server.flower_runtime.node_names import NodeNames
from worker import client_app
from worker.link.frozen_files_app import require_frozen_files

SIMULATED = {node: {"partition-id": node - 11, "num-partitions": 2} for node in (11, 12)}


def word_as_on_ray(kind, text):
    frames = '  File "flwr/client/mod/utils.py", line 27, in new_ffn\n    return _mod(message, context, _ffn)\n' * 25
    return (
        f"<class 'ray.exceptions.RayTaskError(ClientAppException)'>:<'ray::ClientAppActor.run()\n{frames}{kind}: {text}"
        f"\n\nThe above exception was the direct cause of the following exception:\n\n{frames}"
        f"flwr.clientapp.client_app.ClientAppException: \nException ClientAppException occurred. Message: {text}'>"
    )


class Engine:
    """Flower's engine with unnamed nodes. With `moves`, each task runs on a new machine, and gets only its Context."""

    def __init__(self, folder, configs, app=client_app.app, *, moves=False):
        self.folder, self.app, self.moves, self.tasks = folder, app, moves, 0
        self.contexts = {node: Context(1, node, config, RecordDict(), {}) for node, config in configs.items()}
        flower.set_identity(1, flower.SERVER_NODE_ID)

    def get_nodes(self):
        return [NodeInfo(node_id=node) for node in self.contexts]

    def send_and_receive(self, messages, *, timeout=None):
        for message in messages:
            node = message.metadata.dst_node_id
            self.tasks += 1
            machine, context = self.folder / str(self.tasks * self.moves), copy.deepcopy(self.contexts[node])
            with pytest.MonkeyPatch.context() as patch:
                patch.setenv("XDG_STATE_HOME", str(machine))
                patch.setenv("NEUROFED_FROZEN_CACHE", str(machine))
                patch.setattr(frozen_store, "_opened", {})
                try:
                    reply, self.contexts[node] = self.app(message, context), context
                except Exception as error:
                    kind = f"{type(error).__module__}.{type(error).__name__}"
                    reply = Message(Error(2, word_as_on_ray(kind, str(error))), reply_to=message)
            yield reply

    def train(self, **options):
        """The digests of the rounds' models."""
        config = {"preset": "tiny", "workers": 2, "num-server-rounds": 2, "local-steps": 1, "trace": False, **options}
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv(RUNS_VARIABLE, str(self.folder))
            run_alone(self, Context(1, flower.SERVER_NODE_ID, {}, RecordDict(), config))
        report = json.loads((self.folder / "flower-1" / "report.json").read_text())
        return [row["model_sha256"] for row in report["rounds"]]


@pytest.mark.slow
@pytest.mark.parametrize("options", [{"codec": "top-k"}, {"strategy": "scaffold"}])
def test_a_clients_state_follows_it_to_another_machine(tmp_path, options):
    with_files = {node: {"state-dir": str(tmp_path / f"state-{node}")} for node in SIMULATED}
    expected = Engine(tmp_path / "one", with_files).train(**options)
    assert Engine(tmp_path / "many", SIMULATED, moves=True).train(**options) == expected


def test_a_task_brings_its_frozen_file_to_a_machine_that_lacks_it(tmp_path):
    app, events = ClientApp(mods=[require_frozen_files]), []
    digest = frozen_store.FrozenStore(tmp_path / "run").add(b"a backbone")

    @app.train()
    def train(task, _context):
        found = ConfigRecord({"file": frozen_store.read(digest), "records": list(task.content)})
        return Message(RecordDict({"found": found}), reply_to=task)

    engine = Engine(tmp_path, SIMULATED, app, moves=True)
    task = Message(RecordDict({"config": ConfigRecord({f"{FROZEN_FILE}anchor": digest})}), 11, "train")
    (reply,) = FrozenFileSender(engine, events.append, 10.0).send_tasks([task], {11: "a"}, 10.0)
    assert dict(reply.content["found"]) == {"file": b"a backbone", "records": ["config"]}
    assert [(event.worker, event.bytes_down) for event in events] == [("a", 10)]


@pytest.mark.slow
def test_nodes_on_folders_give_the_same_model_with_other_node_numbers(tmp_path):
    configs = [{"data-own": str(pictures(tmp_path / f"site-{size}", "blue red", size))} for size in (6, 9)]
    options = {"workload": "image-classification", "data": "own", "settings": '{"classes": "blue,red"}'}
    first = Engine(tmp_path / "first", dict(zip((11, 12), configs, strict=True))).train(**options)
    assert Engine(tmp_path / "second", dict(zip((32, 31), configs, strict=True))).train(**options) == first


def test_a_node_is_named_after_its_partition_or_its_folder(tmp_path):
    configs = {
        2: {"data-own": "/parts/worker-7", "partition-id": 3, "privacy-budget": 1.0},
        3: {"data-own": "/parts/worker-7"},
        4: {"data-own": "/patients"},
        5: {"data-other": "/parts/worker-1"},
        6: {"partition-id": "first"},
    }
    engine, events = Engine(tmp_path, configs), []
    grid = ObservedGrid(engine, events.append, node_names=NodeNames(engine, events.append, "own", 10.0))
    names = [node.name for node in grid.get_nodes()]
    assert names[:2] + names[3:] == ["worker-3", "worker-7", "node-5", "node-6"]
    assert names[2] != "node-4"
    assert "patients" not in names[2]
    assert ([node.name for node in grid.get_nodes()], engine.tasks) == (names, len(configs))
    (note,) = (event.text for event in events if isinstance(event, RunNoted))
    assert note.startswith("node-6 has not told its name")
    assert note.endswith("expected a whole number from 0 as partition-id, got 'first'")


@pytest.mark.parametrize(
    ("reason", "cause"),
    [
        (word_as_on_ray("KeyError", "'x'"), "KeyError: 'x'"),
        (word_as_on_ray("neurofed.errors.DataError", "no data: add\nsome"), "no data: add\nsome"),
        ("<class 'ZeroDivisionError'>:<'division by zero'>", "ZeroDivisionError: division by zero"),
        ("<class 'MemoryError'>:<''>", "MemoryError"),
        ("<class 'neurofed.errors.DataError'>:<'no data'>", "no data"),
        ("Node Unavailable", "Node Unavailable"),
    ],
    ids=range(6),
)
def test_an_error_of_flowers_engines_is_reduced_to_its_cause(reason, cause):
    assert flower.describe_error(Error(2, reason)) == cause


@pytest.mark.slow
def test_a_failed_run_names_its_cause(tmp_path):
    options = {"workload": "image-classification", "data": "own", "settings": '{"classes": "blue,red"}'}
    cause = "failed: worker-0: this worker has no data named 'own'"
    with pytest.raises(RunFailedError, match=cause):
        Engine(tmp_path, SIMULATED).train(**options)
    assert cause in (tmp_path / "flower-1" / "report.json").read_text()
