"""With a number as `classes=`, remote sites agree on what each number means, or nothing is trained on it."""

import os

import pytest

from workloads.data.private.class_names import hash_class_names

pytestmark = [pytest.mark.e2e, pytest.mark.slow]
PACKAGE = """import numpy as np
import neurofed

class Named(list):
    pass

def create_model():
    from torch import nn
    return nn.Linear(3, 3)

def load(folder):
    labels = np.arange(90) % 3
    inputs = np.eye(3)[labels] + np.random.default_rng(0).normal(0, 0.1, (90, 3))
    dataset = Named(zip(inputs, labels))
    dataset.classes = (folder / "classes.txt").read_text().split()
    return dataset

WORKLOAD = neurofed.define_workload(create_model, load=load, input_shape=(3,), classes=3, name="birds", rounds=2)
"""
USUAL, OTHER = "bittern curlew dunlin", "curlew dunlin kingfisher"


@pytest.fixture(autouse=True)
def aggregator(federation, monkeypatch):
    (info := federation.folder / "site/birds-1.dist-info").mkdir(parents=True)
    (info / "METADATA").write_text("Metadata-Version: 2.1\nName: birds\nVersion: 1\n")
    (info / "entry_points.txt").write_text("[neurofed.workloads]\nbirds = birds:WORKLOAD\n")
    (info.parent / "birds.py").write_text(PACKAGE)
    monkeypatch.setenv("PYTHONPATH", str(info.parent), prepend=os.pathsep)
    federation.start_server("--out", "runs")


def write_classes(federation, site, classes):
    (federation.folder / site).mkdir(exist_ok=True)
    (federation.folder / site / "classes.txt").write_text(classes)


def join(federation, site, classes, *options, address=None):
    write_classes(federation, site, classes)
    options = "--name", site, "--data", f"site={site}", *options
    federation.wait_for_join(federation.start("worker", "join", address or federation.address, *options))


def submit(federation, run_id, workers, *options):
    options = "--workload", "birds", "--data", "site", "--workers", str(workers), "--run-id", run_id, *options
    done = federation.command("submit", "--address", federation.address, *options)
    assert done.returncode == 0, done.stderr


def assert_refused_before_round_one(federation, run_id, cause):
    report = federation.report(run_id)
    assert report["state"] == "failed"
    assert cause in report["reason"]
    assert not federation.events(run_id, "round_started")
    told = (federation.runs / run_id / "events.jsonl").read_text() + federation.log_of(federation.processes[0])
    for private in (*USUAL.split(), *OTHER.split(), *(hash_class_names(one.split()) for one in (USUAL, OTHER))):
        assert private not in told


def test_sites_are_compared_before_round_one_and_a_later_change_is_refused(federation):
    join(federation, "east", USUAL)
    join(federation, "west", OTHER)
    submit(federation, "different", 2)
    assert_refused_before_round_one(federation, "different", "the classes of east and west differ")

    write_classes(federation, "west", USUAL.title())
    federation.hold_at("same", "round_started", 2)
    submit(federation, "same", 2, "--min-workers", "1")
    federation.wait_for_hold()
    write_classes(federation, "west", OTHER)
    federation.release()
    report = federation.report("same")
    assert report["state"] == "completed"
    results = [event.result_received for event in federation.events("same", "result_received")]
    assert {(one.round, one.worker) for one in results if one.round} == {(1, "east"), (1, "west"), (2, "east")}
    assert "classes differ from those with which the run began" in str(federation.events("same", "task_failed"))


def test_a_site_that_keeps_its_class_names_private_needs_them_listed(federation):
    join(federation, "east", USUAL, "--data-tells", "size")
    submit(federation, "counted", 1)
    assert_refused_before_round_one(federation, "counted", "its --data-tells keeps them private")
    submit(federation, "listed", 1, "--set", f"workload.classes={USUAL.replace(' ', ',')}")
    assert federation.report("listed")["state"] == "completed"


def test_sites_behind_a_relay_are_compared(federation):
    file = federation.folder / "relay-address"
    federation.start("relay", federation.address, "--name", "coast", "--workers", "2", "--address-file", str(file))
    federation.wait_until(file.exists, "a relay")
    join(federation, "east", USUAL, address=file.read_text())
    join(federation, "west", OTHER, address=file.read_text())
    submit(federation, "different", 1, "--strategy", "tree")
    assert_refused_before_round_one(federation, "different", "the classes within coast differ")
    write_classes(federation, "west", USUAL)
    submit(federation, "same", 1, "--strategy", "tree")
    assert federation.report("same")["state"] == "completed"
    assert not federation.events("same", "task_failed")
