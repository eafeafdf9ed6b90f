"""`define_workload(load=...)`: each site makes a Dataset of its own folder."""

import numpy as np
import pytest
import torch
from support.common import need
from torch import nn

import neurofed
from neurofed.errors import ConfigError
from neurofed.v1.control_pb2 import RunSpec
from server.own_data import Participants
from worker.data.offers import FolderWatch
from worker.data.own_data import OwnFolder
from worker.state import StateStore
from workloads import registry

INPUTS = np.random.default_rng(0).random((600, 8), np.float32)
LABELS = INPUTS[:, :3].argmax(1)
FOLDERS = {"worker-0": slice(0, 100), "worker-1": slice(100, 400), "worker-2": slice(400, 500)}


def create_net(classes):
    return nn.Sequential(nn.Linear(8, 8), nn.ReLU(), nn.Linear(8, classes))


def load(folder):
    table = np.loadtxt(folder / "table.txt", np.float32)
    return table[:, 1:], table[:, 0].astype(int)


def write(folder, rows):
    folder.mkdir(exist_ok=True)
    np.savetxt(folder / "table.txt", np.c_[LABELS[rows], INPUTS[rows]])
    return folder


def define(function=load, **options):
    return neurofed.define_workload(create_net, **{"load": function, "input_shape": (8,), "classes": 3} | options)


def load_folder(workload, folder):
    return workload.presets["small"].takes.loader.load(folder)


def train(tmp_path, workload, **options):
    for name, rows in FOLDERS.items():
        write(tmp_path / name, rows)
    return neurofed.run(workload, workers=3, rounds=2, data={"site": tmp_path}, out=tmp_path / "runs", **options)


@pytest.mark.slow
def test_each_site_uses_all_of_its_file_with_last_sums_and_baselines(tmp_path):
    run = train(tmp_path, define(last_sums=True), baselines=True)
    workers = run.report["data"]["workers"]
    assert [one["examples"] for one in workers] == [100, 300, 100]
    assert (
        run.rounds[0]["examples"]
        == sum(one["examples"] - one["held_out"] for one in workers)
        == pytest.approx(450, abs=20)
    )
    assert run.accuracy > 0.6
    assert run.report["baselines"]["verdict"]
    run.load_into(create_net(3))


@pytest.mark.slow
def test_the_aggregator_scores_on_all_of_a_test_folder(tmp_path):
    write(tmp_path / "test", slice(500, 600))
    run = train(tmp_path, define(precision="fp32"))
    scores = run.load_into(create_net(3))(torch.from_numpy(INPUTS[500:]))
    assert run.metrics["loss"] == pytest.approx(nn.functional.cross_entropy(scores, torch.tensor(LABELS[500:])).item())


@pytest.mark.slow
def test_a_network_of_snntorch_needs_only_the_shape_of_its_input(tmp_path):
    snn = need("snntorch", "interop")

    def create():
        neurons = (snn.Leaky(0.9, init_hidden=True) for _ in range(2))
        return nn.Sequential(nn.Linear(8, 32), next(neurons), nn.Linear(32, 3), next(neurons))

    workload = neurofed.define_workload(create, load=load, input_shape=(8,), steps=8, lr=0.02, local_epochs=3)
    assert train(tmp_path, workload).accuracy > 0.6


def test_an_example_keeps_its_side_when_the_file_changes(tmp_path):
    workload = define()
    before = load_folder(workload, write(tmp_path, slice(0, 100)))
    after = load_folder(workload, write(tmp_path, slice(150, None, -1)))
    assert len(after.rows) == 151
    assert set(before.test) < set(after.test)
    assert set(before.train) < set(after.train)


def load_standardised(folder):
    inputs, labels = load(folder)
    return (inputs - inputs.mean(0)) / inputs.std(0), labels


def load_shuffled(folder):
    inputs, labels = load(folder)
    order = np.random.default_rng(len(labels)).permutation(len(labels))
    return (inputs[order[30:]], labels[order[30:]]), (inputs[order[:30]], labels[order[:30]])


@pytest.mark.parametrize(("run_id", "initial"), [("first", ""), ("second", "first"), ("second", "model.safetensors")])
@pytest.mark.parametrize("function", [load, load_standardised, load_shuffled])
def test_a_worker_never_holds_out_what_the_model_was_trained_on(tmp_path, function, run_id, initial):
    layout, store = define(function).presets["small"].takes, StateStore(tmp_path / "state")
    folder = OwnFolder("site", {"data-site": str(write(tmp_path / "site", slice(0, 300)))})
    before = folder.load_round(layout, store, "first", 1)
    write(tmp_path / "site", slice(0, 600))
    for round_number in (2, 2, 3):
        after = folder.load_round(layout, store, run_id, round_number, initial)
        assert {one.path for one in before.train}.isdisjoint(one.path for one in after.test)
        if function is load:
            assert set(before.test) < set(after.test)
        else:
            assert 0 < len(after.test) < 30 if function is load_shuffled else not after.test
        assert len(after.train) + len(after.test) == 600 or function is load_shuffled
    assert len(folder.load_round(layout, store, "from-scratch", 1).test) >= 30


def test_a_deleted_example_keeps_only_those_that_came_with_it_from_being_held_out(tmp_path):
    layout, store = define().presets["small"].takes, StateStore(tmp_path / "state")
    folder, tests = OwnFolder("site", {"data-site": str(tmp_path / "site")}), []
    for round_number, rows in enumerate([slice(0, 200), slice(5, 400), slice(5, 600)], 1):
        write(tmp_path / "site", rows)
        tests.append(set(folder.load_round(layout, store, "run", round_number).test))
    assert tests[0] >= tests[1] > set()
    assert tests[1] < tests[2]


@pytest.mark.slow
@pytest.mark.parametrize("function", [load, load_standardised])
def test_a_local_run_continues_the_history_of_each_site(tmp_path, function, caplog):
    workload = define(function)
    first = train(tmp_path, workload, run_id="first")
    write(tmp_path / "worker-2", slice(400, 600))
    second = neurofed.run(
        workload, workers=3, rounds=1, initial="first", data={"site": tmp_path}, out=tmp_path / "runs"
    )
    before, after = ([one["held_out"] for one in run.report["data"]["workers"]] for run in (first, second))
    assert after[:2] == before[:2]
    assert after[2] > before[2] if function is load else not after[2]
    assert ("worker-2: trained examples have vanished" in caplog.text) == (function is load_standardised)
    assert "worker-0:" not in caplog.text


def test_a_linked_folder_is_loaded_again(tmp_path):
    (site := tmp_path / "site").mkdir()
    (site / "recordings").symlink_to(write(tmp_path / "disk", slice(0, 40)))
    (tmp_path / "disk/back").symlink_to(tmp_path)
    workload = define(lambda folder: load(folder / "recordings"))
    assert len(load_folder(workload, site).rows) == 40
    write(tmp_path / "disk", slice(10, 100))
    assert len(load_folder(workload, site).rows) == 90


class Named(list):
    classes = ("cat", "owl")


def test_a_sites_classes_are_matched_by_name(tmp_path):
    examples = Named([(INPUTS[0], 0), (INPUTS[1], 1)])
    own = load_folder(define(lambda _: (examples, Named([(INPUTS[2], 0)])), classes=["owl", "dog", "cat"]), tmp_path)
    assert [example.label for example in own.train] == ["2", "0"]
    with pytest.raises(ConfigError, match=r"numbers may differ at other sites.*has cat, owl"):
        load_folder(define(lambda _: examples), tmp_path)


@pytest.mark.slow
def test_a_model_without_a_record_of_its_classes_does_not_score_named_ones(tmp_path):
    def load_named(folder):
        inputs, labels = load(folder)
        return Named(zip(inputs, labels % 2, strict=True)) if folder.name == "new" else (inputs, labels % 2)

    run = train(tmp_path, define(load_named, classes=2))
    with pytest.raises(ConfigError, match=r"names its classes, but the model does not record.*classes=\[\.\.\.\]"):
        neurofed.evaluate(write(tmp_path / "new", slice(500, 600)), run=run)


def test_a_folder_of_unknown_files_is_offered_only_to_a_loader(tmp_path):
    watch = FolderWatch({"site": write(tmp_path, slice(0, 9))})
    watch.look()
    assert (len(watch.offers), len(watch.faults)) == (0, 1)
    with registry.provide(workload := define()):
        watch.look()
        owner = type("Owner", (), {"name": "a", "data": {"site": watch.offers[0]}})
        assert not watch.faults
        assert Participants.from_run(RunSpec(workload=workload.name, preset="small", data="site")).include(owner)
    assert not Participants("site", ("images",)).include(owner)


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"input_shape": None}, "input_shape: is missing"),
        ({"input_shape": 8}, "input_shape: expected the sizes"),
        ({"load": None}, "clients: expected Datasets, or load="),
        ({"load": lambda folder: 1 / 0}, "load: failed on .*worker-0: ZeroDivisionError"),
        ({"load": lambda folder: None}, r"load\(folder\): expected a Dataset"),
    ],
)
def test_mistakes_are_refused_before_the_run(tmp_path, options, text):
    with pytest.raises(ConfigError, match=text):
        train(tmp_path, define(**options))


def test_a_workload_without_public_data_asks_for_the_sites():
    with pytest.raises(ConfigError, match="add --data"):
        neurofed.run(define())


def test_machines_with_other_clients_are_told_apart_but_not_by_rounding():
    def describe(inputs):
        return neurofed.define_workload(create_net, (inputs, LABELS[: len(inputs)]), (INPUTS[500:], LABELS[500:]))

    fingerprint = describe(INPUTS[:100]).compute_data_fingerprint()
    describe(INPUTS[:100] * np.float32(1.0001) + np.float32(1e-4) * INPUTS[100:200]).require_same_data(fingerprint)
    with pytest.raises(ConfigError, match=r"300 examples here, 100 there.*load="):
        describe(INPUTS[:300]).require_same_data(fingerprint)
    with pytest.raises(ConfigError, match="in their values"):
        describe(INPUTS[100:200]).require_same_data(fingerprint)
