"""Frozen files: the store, pinning, model files, and what the fleet service and Flower's messages hand out."""

from __future__ import annotations

import dataclasses
import hashlib
import os
import shutil

import grpc
import numpy as np
import pytest
import support.frozen
from flwr.app import ConfigRecord, Context, Message, RecordDict
from support.fleet import Aggregator, ScriptedWorker

from neurofed import flower
from neurofed.errors import ConfigError, DataError
from neurofed.options import spec
from neurofed.storage import frozen_store, state_file
from neurofed.storage.frozen_store import Download, FrozenStore
from neurofed.transport.record_names import CONFIG, FROZEN_FILE
from neurofed.v1 import fleet_pb2, monitor_pb2
from neurofed.v1.fleet_pb2_grpc import FleetServiceStub
from server.fleet.workers import Assignment, SharedBlob
from server.flower_runtime import frozen_files as flower_files
from server.models.initial import check_initial
from server.models.pinning import pin_files
from worker.client_app import build_app
from workloads import registry
from workloads.prediction import model_file
from workloads.pretrained import frozen
from workloads.training.constants import restore_early_layers, store_early_layers
from workloads.training.parameters import state_arrays

CONTENT = bytes(range(256)) * 4
DIGEST = hashlib.sha256(CONTENT).hexdigest()


@pytest.fixture(autouse=True)
def new_machine(tmp_path, monkeypatch):
    """Returns a function after which this process knows no file."""

    def forget(name="cache"):
        monkeypatch.setenv("NEUROFED_FROZEN_CACHE", str(tmp_path / name))
        monkeypatch.setattr(frozen_store, "_opened", {})
        monkeypatch.setattr(frozen_store, "_intact", {})
        monkeypatch.setattr(frozen, "_held", {})

    load = registry.load
    monkeypatch.setattr(registry, "load", lambda name: support.frozen.WORKLOAD if name == "anchored" else load(name))
    monkeypatch.setattr(support.frozen, "built", [])
    forget()
    return forget


@pytest.fixture
def source(tmp_path):
    (tmp_path / "source.txt").write_text("first")
    return tmp_path / "source.txt"


def _create_run(initial="", **settings):
    run = spec.default_spec()
    run.workload, run.initial = "anchored", initial
    run.settings.update({"size_bytes": "1000", **{name: str(value) for name, value in settings.items()}})
    return run


def _pin(folder, run, recorded=()):
    events = []
    pin_files(run, folder, events.append, recorded)
    assert [event.setting for event in events[::2]] == [event.setting for event in events[1::2]]  # requested, pinned
    return events[1::2]


def _create_model(run):
    settings = registry.resolve_settings(run)
    weights = state_arrays(support.frozen.Anchored(settings, 0).build_model())
    return model_file.TrainedModel("anchored", settings, "small", 0, "", weights, "r", 1, classes=("a",))


@pytest.mark.parametrize("digest", ["../model", "A" * 64, "a" * 63, "a" * 64 + "\n", 7])
def test_only_a_digest_names_a_file(digest):
    with pytest.raises(DataError, match="64 hexadecimal digits"):
        frozen_store.list_task_files({f"{FROZEN_FILE}anchor": digest})


@pytest.mark.parametrize(
    ("data", "size_bytes", "problem"),
    [
        (b"x", frozen_store.MAX_FILE_BYTES + 1, "1 to 1073741824 bytes"),
        (b"xx", 1, "expected the next piece"),
        (b"", 5, "expected the next piece"),
        (b"other", 5, "does not have its SHA-256 digest"),
    ],
)
def test_a_download_refuses_what_cannot_be_its_file(tmp_path, data, size_bytes, problem):
    with pytest.raises(DataError, match=problem):
        Download(FrozenStore(tmp_path), DIGEST, "w").append(data, size_bytes)
    assert not list(tmp_path.glob("frozen/*"))


def test_a_download_starts_again_if_the_bytes_of_an_earlier_process_are_damaged(tmp_path):
    Download(FrozenStore(tmp_path), DIGEST, "w").append(bytes(100), len(CONTENT))
    download = Download(FrozenStore(tmp_path), DIGEST, "w")
    download.append(CONTENT[100:], len(CONTENT))
    assert (download.offset, download.complete) == (0, False)
    download.append(CONTENT, len(CONTENT))
    assert download.complete
    assert frozen_store.read(DIGEST) == CONTENT


def test_a_damaged_file_counts_as_missing_and_is_replaced(tmp_path):
    store = FrozenStore(tmp_path)
    assert frozen_store.find(store.add(CONTENT))
    store.get_path(DIGEST).write_bytes(CONTENT[::-1])
    with pytest.raises(DataError, match="missing or damaged"):
        frozen_store.read(DIGEST)
    assert frozen_store.find(DIGEST) is None
    store.add(CONTENT)
    assert frozen_store.read(DIGEST) == CONTENT


def test_a_full_store_deletes_the_files_used_longest_ago_but_none_in_use(tmp_path, monkeypatch):
    monkeypatch.setattr(frozen_store, "KEEP_BYTES", 25)
    store = FrozenStore(tmp_path)
    digests = [store.add(bytes([n]) * 10) for n in range(4)]
    for age, digest in enumerate(digests):
        os.utime(store.get_path(digest), (age, age))
    frozen_store.find(digests[1])
    store.prune([digests[0]])
    assert {path.name for path in store.folder.iterdir()} == set(digests[:2])


def test_a_file_is_made_once_for_each_source_and_settings(tmp_path, source):
    runs = [_create_run(anchor=source), _create_run(anchor=source), _create_run(anchor=source, size_bytes=9)]
    events = [_pin(tmp_path / f"run-{n}", run)[0] for n, run in enumerate(runs)]
    source.write_text("second")
    events += _pin(tmp_path / "changed", _create_run(anchor=source))
    assert support.frozen.built == ["first", "first", "second"]
    assert events[0] == events[1]
    assert len({event.sha256 for event in events}) == 3
    assert runs[0].settings["anchor"] == f"source.txt@sha256:{events[0].sha256}"


def test_a_resumed_run_never_takes_other_bytes(tmp_path, source, new_machine, monkeypatch):
    run = _create_run(anchor=source)
    _pin(tmp_path / "run", run)
    new_machine("elsewhere")
    monkeypatch.chdir(tmp_path)
    source.write_text("second")
    assert _pin(tmp_path / "run", run, ["anchor"]) == []
    shutil.rmtree(tmp_path / "run")
    with pytest.raises(ConfigError, match=r"run/frozen/\w+ is missing or damaged, and its source now gives other"):
        _pin(tmp_path / "run", run, ["anchor"])
    source.write_text("first")
    assert _pin(tmp_path / "run", run, ["anchor"]) == []


def test_a_worker_opens_no_source_that_a_task_names(tmp_path, source):
    config = {**spec.to_task_config(_create_run(anchor=source)), "server-round": 1}
    records = RecordDict({"arrays": flower.to_record({}), CONFIG: ConfigRecord(config)})
    task = flower.task_message(records, task_id="t", run_number=1, node_id=2, kind="train", group="1")
    with pytest.raises(ConfigError, match="expected SOURCE@sha256:DIGEST"):
        build_app()(task, Context(1, 2, {"partition-id": 0, "num-partitions": 1}, RecordDict(), {}))
    assert not support.frozen.built


def test_a_model_file_works_on_another_machine_and_hands_its_file_to_a_new_run(tmp_path, source, new_machine):
    path = tmp_path / "model.safetensors"
    model_file.write(_create_model(_create_run(anchor=source)), path)
    source.unlink()
    new_machine("elsewhere")
    model = model_file.read(path)
    assert model.predictor().input_spec.classes
    assert not any(name.startswith("frozen") for name in model.weights)
    new_machine("aggregator")
    (event,) = _pin(tmp_path / "new", _create_run(path.name, anchor=source))
    assert event.value == model.settings.anchor
    assert (tmp_path / "new" / "frozen" / event.sha256).stat().st_size == 1000
    for other in ({"anchor": "other.txt"}, {"anchor": source, "size_bytes": 9}):
        with pytest.raises(ConfigError, match=f"use the same value of workload.{list(other)[-1]}"):
            check_initial(tmp_path, _create_run(path.name, **other), 1)


def test_a_model_file_names_no_source_and_holds_no_other_bytes(tmp_path, source):
    path = tmp_path / "model.safetensors"
    model_file.write(_create_model(_create_run(anchor=source)), path)
    arrays, facts = state_file.read(path)
    assert facts["neurofed_model"] == 2
    state_file.write(path, {**arrays, "frozen/anchor": arrays["frozen/anchor"][1:]}, facts)
    with pytest.raises(DataError, match="its anchor has another digest"):
        model_file.read(path)
    state_file.write(path, arrays, {**facts, "settings": {**facts["settings"], "anchor": str(source)}})
    with pytest.raises(ConfigError, match="expected SOURCE@sha256:DIGEST"):
        model_file.read(path)


def test_a_model_file_without_a_frozen_file_keeps_version_1(tmp_path, source):
    model = _create_model(_create_run(anchor=source))
    model_file.write(dataclasses.replace(model, settings=support.frozen.Settings()), tmp_path / "model.safetensors")
    assert state_file.read(tmp_path / "model.safetensors")[1]["neurofed_model"] == 1


def test_the_model_of_a_board_needs_only_its_state_folder(tmp_path, source, new_machine):
    model_file.write(_create_model(_create_run(anchor=source)), tmp_path / "state" / "model", embed=False)
    new_machine("without the cache")
    assert model_file.read(tmp_path / "state" / "model").predictor().input_spec.classes
    new_machine("without the state")
    with pytest.raises(DataError, match="keep the worker's folder `frozen` beside it"):
        model_file.read((tmp_path / "state" / "model").rename(tmp_path / "model"))


@pytest.mark.slow
def test_a_worker_can_read_only_the_files_of_its_task_and_not_without_end(tmp_path):
    content = os.urandom(1 << 20)
    digest, other = FrozenStore(tmp_path).add(content), FrozenStore(tmp_path).add(CONTENT)
    with (
        Aggregator(grace_s=60) as aggregator,
        ScriptedWorker(aggregator.address, "w") as worker,
        grpc.insecure_channel(aggregator.address, [("grpc.enable_http_proxy", 0)]) as channel,
    ):
        joined = worker.join()
        worker.open(joined.session)

        def read(**changes):
            request = fleet_pb2.ReadFrozenFileRequest(**{"session": joined.session, "sha256": digest, **changes})
            try:
                return FleetServiceStub(channel).ReadFrozenFile(request).data
            except grpc.RpcError as error:
                return error.code().name

        assert read() == "NOT_FOUND"
        task = fleet_pb2.Task(task_id="t", run_id="run", round=1, kind="train")
        task.content.configs[CONFIG].values[f"{FROZEN_FILE}anchor"].text = digest
        aggregator.fleet.assign(joined.node_id, Assignment(task, SharedBlob(b""), aggregator.outcomes.put))
        worker.receive("task")
        assert read(offset=5) == content[5:]
        assert aggregator.wait_for(monitor_pb2.FrozenFileSent).offset == len(content)
        assert [read(sha256=other), read(sha256="../frozen"), read(session="guess"), read(offset=-1)] == [
            *("NOT_FOUND", "NOT_FOUND", "UNAUTHENTICATED", "OUT_OF_RANGE")
        ]
        assert [read() for _ in range(14)][-1] == "RESOURCE_EXHAUSTED"


class _FlowerNode:
    """A grid with one node that starts anew for each message, and shares no folder with the aggregator."""

    def __init__(self, folder, monkeypatch):
        self.folder, self.messages, self._monkeypatch = folder, 0, monkeypatch

    def send_and_receive(self, messages, timeout):
        for message in messages:
            self.messages += 1
            with self._monkeypatch.context() as patch:
                patch.setattr(frozen_store, "_opened", {})
                yield build_app()(message, Context(1, 2, {"state-dir": str(self.folder)}, RecordDict(), {}))


def test_a_node_of_flower_gets_only_the_pieces_that_it_lacks(tmp_path, monkeypatch):
    monkeypatch.setattr(flower_files, "PIECE_BYTES", 400)
    flower.set_identity(1, flower.SERVER_NODE_ID)
    FrozenStore(tmp_path / "run").add(CONTENT)
    node, events = _FlowerNode(tmp_path / "node", monkeypatch), []
    Download(FrozenStore(node.folder), DIGEST, "2").append(CONTENT[:400], len(CONTENT))
    task = Message(RecordDict({CONFIG: ConfigRecord({f"{FROZEN_FILE}anchor": DIGEST})}), 2, "train")
    sender = flower_files.FrozenFileSender(node, events.append, 10.0)
    for _ in range(2):
        sender.send_missing([task], {2: "w"})
    assert (node.folder / "frozen" / DIGEST).read_bytes() == CONTENT
    assert ([event.offset for event in events], node.messages) == ([800, 1024], 3)
    sender.forget(2)
    sender.send_missing([task], {2: "w"})
    assert (len(events), node.messages) == (2, 4)


def test_the_early_layers_are_restored_in_their_order(tmp_path):
    whole = {name: np.arange(n, n + 3, dtype=np.float32) for n, name in enumerate(["z", "late", "a"])}
    late = {"late": whole["late"]}
    restored = restore_early_layers(late, store_early_layers(tmp_path, whole, {"a", "z"}))
    assert list(restored) == list(whole)
    np.testing.assert_equal(restored, whole)
