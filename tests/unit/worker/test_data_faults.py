"""What a worker reports of a folder that lacks its examples, and the words that the aggregator makes of it."""

import contextlib
import os
import shutil
import tempfile
from pathlib import Path

import pytest

from neurofed.options.data_faults import explain_missing_data, find_data_faults, format_data_faults, list_data_faults
from neurofed.v1 import fleet_pb2
from neurofed.v1 import monitor_pb2 as m
from server.web.attention import find_alerts
from server.web.json_views import board_view
from worker.data.offers import FolderWatch

NOBODY = 65534


@pytest.fixture
def folder():
    """Eight images. Other users cannot enter pytest's own folders."""
    with tempfile.TemporaryDirectory() as parent:
        for number in range(8):
            path = Path(parent, "own", ("cat", "dog")[number > 5], f"{number}.png")
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(b"some bytes")
        for path in (Path(parent), *Path(parent).rglob("*")):
            path.chmod(0o755)
        yield Path(parent, "own")


@contextlib.contextmanager
def without_root():
    if os.getuid():
        yield
        return
    os.setresuid(NOBODY, NOBODY, 0)
    try:
        yield
    finally:
        os.setresuid(0, 0, 0)


def describe(watch, deployment="compose", name="w"):
    storage = {"data_names": ["own"], "deployment": deployment, "faults": watch.faults}
    return m.WorkerEntry(name=name, state=m.WORKER_STATE_IDLE, data=watch.offers, storage=storage)


def scan(folder, disclosure="classes", **options):
    watch = FolderWatch({"own": folder}, disclosure, **options)
    with without_root():
        watch.look()
    return watch


def problems(watch):
    return [(fault.problem, fault.extent) for fault in find_data_faults(describe(watch))]


def test_closed_files_are_not_offered_and_many_are_a_fault(folder):
    assert scan(folder).faults == ()
    cats = sorted((folder / "cat").iterdir())
    for path in cats[:2]:
        path.chmod(0)
    assert (scan(folder).offers[0].examples, scan(folder).faults) == (6, ())
    for path in cats:
        path.chmod(0)
    watch = scan(folder)
    assert (watch.offers[0].examples, watch.offers[0].classes) == (2, ["dog"])
    assert problems(watch) == [("has unreadable files", "6 of 8 examples")]
    assert problems(scan(folder, "name")) == [("has unreadable files", "")]
    for path in (folder / "dog").iterdir():
        path.chmod(0)
    assert (scan(folder).offers, problems(scan(folder))) == ((), [("has unreadable files", "8 of 8 examples")])


@pytest.mark.parametrize("closed", ["", "dog"])
def test_a_closed_folder_is_a_fault(folder, closed):
    (folder / closed).chmod(0)
    assert problems(scan(folder)) == [("has unreadable files", "")]


def test_empty_files_and_links_to_nowhere_are_unreadable(folder):
    for number in range(2):
        (folder / f"cat/{number}.png").write_bytes(b"")
        (folder / f"dog/link-{number}.png").symlink_to("/not/mounted.png")
    assert problems(scan(folder)) == [("has unreadable files", "4 of 10 examples")]


def test_the_fault_of_a_late_disk_ends_when_it_is_there(folder):
    mount = folder.with_name("mount")
    watch = scan(mount)
    assert problems(watch) == [("is missing", "")]
    mount.mkdir()
    watch.look()
    assert problems(watch) == [("has no examples", "")]
    shutil.copytree(folder, mount, dirs_exist_ok=True)
    watch.look()
    assert problems(watch) == []
    (mount / "neurofed-data.toml").write_text("=")
    watch.look()
    assert problems(watch) == [("has an unusable layout", "")]


def test_a_board_that_predicts_may_have_an_empty_folder_unless_it_had_examples(folder, tmp_path):
    def restart(data):
        watch = FolderWatch({"own": data}, state=tmp_path / "state", may_be_empty=True)
        watch.look()
        return problems(watch)

    (tmp_path / "empty").mkdir()
    assert restart(tmp_path / "empty") == restart(folder) == []
    assert restart(tmp_path / "empty") == [("has no examples", "")]


def test_each_worker_gets_the_remedy_of_its_deployment(folder, tmp_path):
    watch = scan(folder / "absent")
    kinds = ("compose", "compose", "board", "kubernetes", "manual")
    workers = [describe(watch, kind, f"w{number}") for number, kind in enumerate(kinds)]
    alerts = find_alerts(list(map(board_view, workers)), None, tmp_path)
    assert [alert["summary"].rpartition(": ")[2] for alert in alerts] == ["w0, w1", "w2", "w3", "w4"]
    assert alerts[0]["summary"] == "The data folder 'own' is missing: w0, w1"
    words = ("docker compose restart worker", "systemctl restart neurofed-worker", "kubectl", "by itself")
    assert all(word in alert["action"] for word, alert in zip(words, alerts, strict=True))
    assert format_data_faults(list_data_faults("own", [*workers, describe(watch, "board", "w5")]))[5:] == [
        "1 more worker lacks these data"
    ]
    assert list_data_faults("other", workers) == []


def test_the_fault_of_a_lost_worker_is_out_of_date():
    storage = {"deployment": "board", "faults": [{"data": "own", "kind": fleet_pb2.DATA_FAULT_KIND_MISSING}]}
    assert find_data_faults(m.WorkerEntry(state=m.WORKER_STATE_IDLE, storage=storage))
    assert find_data_faults(m.WorkerEntry(state=m.WORKER_STATE_LOST, storage=storage)) == []


def test_a_report_of_a_later_or_faulty_worker_gives_plain_words():
    faults = [fleet_pb2.DataFault(data=name, kind=99) for name in ("own", "own", "a\nb")]
    (fault,) = find_data_faults(m.WorkerEntry(name="w", storage={"deployment": "\x1b", "faults": faults}))
    assert str(fault).startswith("w: the data folder 'own' cannot be used. The worker's log")


def test_under_compose_the_advice_names_its_variables(monkeypatch):
    assert "start workers with --data scans=FOLDER" in explain_missing_data("scans", [])
    monkeypatch.setenv("NEUROFED_DEPLOYMENT", "compose")
    assert "NEUROFED_WORKER_DATA_NAME=scans in deploy/.env" in explain_missing_data("scans", [])
