"""When a standing run waits, which models it keeps, and what it shows."""

from __future__ import annotations

import errno
import json
from types import SimpleNamespace

import numpy as np
import pytest
from support.own_data import standing_run

from neurofed.api.options import run_spec
from neurofed.errors import ConfigError, StorageError
from neurofed.events.fold import fold_all
from neurofed.events.log import EventLog, read_events
from neurofed.events.summary import describe_run_condition
from neurofed.options.standing import ends_burst
from neurofed.report.lines import format_standing_run
from neurofed.storage.disk import DiskSpace
from neurofed.v1 import monitor_pb2 as m
from neurofed.v1.control_pb2 import RunSpec, RunState
from neurofed.v1.fleet_pb2 import DataOffer
from server.fleet.workers import Worker
from server.models.lineage import Lineage
from server.models.versions import load_versions, roll_back
from server.own_data import agree_on_data
from server.privacy.central import ROUNDS_KEY
from server.rounds.checkpoint import MODEL_ROUND_KEY, Checkpoint, CheckpointStore
from server.runs import validation
from server.runs.joining import await_run
from server.runs.waiting import WaitPolicy, plan_retry


def after_one_round(**options):
    run = run_spec("image-classification", preset="small", data="c", workers=3, **options)
    workers = [Worker(name, 0, None, data={"c": DataOffer(examples=10)}) for name in "abc"]
    waiting = WaitPolicy(run, lambda: workers, lambda: 1250.0)
    rounds = [m.RoundView(round=1, checkpointed=True)]
    return (
        waiting,
        workers,
        m.Snapshot(spec=run, rounds=rounds, started_unix_s=1000, burst=waiting.create_burst_event(m.Snapshot())),
    )


def test_bursts_follow_the_warm_up():
    assert [n for n in range(12) if ends_burst(run_spec(every_s=1, warm_up=4, burst=3), n)] == [4, 7, 10]


@pytest.mark.parametrize("wrong", [{"burst": 2}, {"every_s": -1}, {"replay": -1}, {"late_layers": 2**40}])
def test_wrong_options(wrong):
    with pytest.raises(ConfigError, match=next(iter(wrong)).replace("_", "-")):
        run_spec(**wrong)


def test_new_examples_count_although_others_were_deleted_and_a_board_is_gone():
    waiting, workers, snapshot = after_one_round(new_examples=5, every_s=100)
    assert waiting.plan_wait_after_round(snapshot) == m.RunPaused(until_examples=35, until_unix_s=1300)
    snapshot.until_examples = 35
    workers.pop()
    assert not waiting.is_over(snapshot)
    workers[0].data["c"].deleted = 5
    assert waiting.is_over(snapshot)
    assert waiting.create_burst_event(snapshot).examples == {"a": 15, "b": 10, "c": 10}
    snapshot.until_unix_s = 1300
    assert not waiting.is_over(snapshot)


def test_one_corrected_label_begins_a_cycle():
    waiting, workers, snapshot = after_one_round(new_examples=5)
    snapshot.until_examples = 35
    workers[0].data["c"].relabelled = 1
    assert waiting.is_over(snapshot)
    snapshot.burst.CopyFrom(waiting.create_burst_event(snapshot))
    assert not waiting.is_over(snapshot)


def rest_for_an_hour(monkeypatch):
    """A run that waits until 4600, and both clocks. They show 1000."""
    clocks = SimpleNamespace(wall=1000.0, steady=1000.0)
    monkeypatch.setattr("server.runs.waiting.time", SimpleNamespace(monotonic=lambda: clocks.steady))
    run = run_spec("image-classification", preset="small", every_s=3600)
    rounds = [m.RoundView(round=1, checkpointed=True)]
    snapshot = m.Snapshot(spec=run, rounds=rounds, started_unix_s=1000, until_unix_s=4600)
    return WaitPolicy(run, list, lambda: clocks.wall), snapshot, clocks


@pytest.mark.parametrize(("jump_s", "left_s"), [(0, 600), (-2400, 600), (-1e9, 600), (500, 100), (1e9, 0)])
def test_no_jump_of_the_clock_prolongs_a_wait(monkeypatch, jump_s, left_s):
    waiting, snapshot, clocks = rest_for_an_hour(monkeypatch)
    assert waiting.count_down(snapshot) == 3600
    clocks.wall, clocks.steady = 4000 + jump_s, 4000
    assert waiting.count_down(snapshot) == left_s
    clocks.wall, clocks.steady = clocks.wall + 600, 4600
    assert waiting.is_over(snapshot)


def test_after_a_jump_back_a_run_rests_again_until_the_same_time(monkeypatch):
    waiting, snapshot, clocks = rest_for_an_hour(monkeypatch)
    waiting.count_down(snapshot)
    clocks.wall, clocks.steady = 2200, 4600
    snapshot.rounds.add(round=2, checkpointed=True)
    assert waiting.plan_wait_after_round(snapshot).until_unix_s == snapshot.until_unix_s
    assert waiting.count_down(snapshot) == 2400


@pytest.mark.parametrize(("wall_s", "left_s"), [(4000, 600), (0, 0), (1e9, 0)])
def test_a_wait_after_a_restart_with_any_clock(monkeypatch, wall_s, left_s):
    waiting, snapshot, clocks = rest_for_an_hour(monkeypatch)
    clocks.wall = wall_s
    assert waiting.count_down(snapshot) == left_s


def test_a_wait_of_an_older_version_ends_at_its_total():
    waiting, _, _ = after_one_round(new_examples=5)
    assert [waiting.is_over(m.Snapshot(until_examples=total)) for total in (30, 31)] == [True, False]


@pytest.mark.parametrize(("options", "wait"), [({"every_s": 1}, m.RunPaused(until_workers=2)), ({}, None)])
def test_only_a_standing_run_waits_for_hot_boards(options, wait):
    waiting, workers, snapshot = after_one_round(**options)
    workers[0].heartbeat.duty.outside_hours = True
    assert waiting.plan_wait_for_workers(snapshot) is None
    workers[1].heartbeat.duty.too_hot = True
    assert waiting.plan_wait_for_workers(snapshot) == wait


@pytest.mark.parametrize(("attempts", "wait_s"), [(0, 5), (2, 20), (2000, 3600)])
def test_a_failing_round_is_repeated_ever_later(attempts, wait_s):
    _, _, snapshot = after_one_round(every_s=1)
    snapshot.failed_attempts = attempts
    assert plan_retry(snapshot, ConfigError("gone"), 1250) == m.RunPaused(until_unix_s=1250 + wait_s, fault="gone")


def test_before_its_first_round_a_standing_run_waits_only_for_its_disk():
    new = m.Snapshot(spec=RunSpec(every_s=1))
    assert plan_retry(new, ConfigError("wrong"), 0) is None
    assert plan_retry(new, StorageError("full"), 0).fault == "full"
    assert plan_retry(m.Snapshot(), StorageError("full"), 0) is None


def test_full_disks_stall_a_run_until_there_is_space():
    _, workers, snapshot = after_one_round(every_s=1)
    disks = [DiskSpace(5 << 20, 1 << 30)]
    waiting = WaitPolicy(snapshot.spec, lambda: workers, disk=lambda: disks[-1])
    snapshot.model_bytes = 3 << 20
    assert not waiting.is_over(snapshot)
    assert waiting.assess_health(snapshot).obstacle == "the aggregator's disk is full"
    disks.append(DiskSpace(7 << 20, 1 << 30))
    assert waiting.is_over(snapshot)
    assert not waiting.assess_health(snapshot).obstacle
    for worker in workers[:2]:
        worker.heartbeat.storage.size_bytes = 1 << 30
    assert waiting.plan_wait_for_workers(snapshot) == m.RunPaused(until_workers=2)
    assert waiting.assess_health(snapshot).obstacle == "1 of the workers can train, and a round needs 2"
    snapshot.state = RunState.RUN_STATE_PAUSED
    assert not waiting.assess_health(snapshot).obstacle, "the user has paused it"


def test_a_folder_is_lost_unless_the_board_was_started_without_it():
    waiting, workers, snapshot = after_one_round(every_s=1)
    workers.append(Worker("never-had-it", 0, None))
    for worker in workers:
        worker.stream, worker.data = object(), {}
    workers[0].heartbeat.storage.data_names.append("c")
    workers[1].heartbeat.storage.data_names.append("other")
    assert waiting.assess_health(snapshot).lost_folders == ["a", "c"]  # c does not say, like a relay


def test_a_burst_does_not_wait_for_a_board_that_has_lost_its_folder(tmp_path):
    with EventLog(tmp_path / "log") as log:
        run = run_spec(workers=2, every_s=1)
        await_run(log, run, lambda: ["a"], lambda: pytest.fail("it waits"), begun=True, without_data=lambda: ["b"])


@pytest.mark.parametrize(("adds", "unused"), [(False, ["Dog", "horse"]), (True, ["Dog"])])
def test_a_new_class_is_named_unless_it_is_added_or_was_left_out_from_the_start(adds, unused):
    waiting, workers, snapshot = after_one_round(every_s=1, new_classes=adds, settings={"workload.classes": "007,dog"})
    workers[0].data["c"].classes.extend(["7", "dog", "junk"])
    snapshot.data.CopyFrom(agree_on_data(snapshot.spec, workers))
    assert waiting.assess_health(snapshot).unused_classes == []
    workers[1].data["c"].classes.extend(["Dog", "horse", "junk"])
    assert waiting.assess_health(snapshot).unused_classes == unused


@pytest.mark.parametrize(
    ("workload", "options", "advice"),
    [
        ("image-classification", {}, "add --data, and --new-examples or --every-s"),
        ("super-resolution", {"every_s": 1}, "folders of classes"),
        ("video-captioning", {"every_s": 1}, "folders of classes"),
        ("tclsta", {"every_s": 1, "preset": "pretrained", "replay": 5}, "linear heads"),
    ],
)
def test_runs_that_cannot_add_classes_are_refused(workload, options, advice):
    with pytest.raises(ConfigError, match=advice):
        validation.check(run_spec(workload, data="c", new_classes=True, **options))


@pytest.mark.parametrize("given", [{}, {"workload.balance-classes": False}, {"workload.label_smoothing": 0.1}])
def test_a_run_that_adds_classes_balances_them_unless_its_settings_say_otherwise(given):
    _, workers, snapshot = after_one_round(every_s=1, new_classes=True, settings={"workload.classes": "a,b", **given})
    assert dict(agree_on_data(snapshot.spec, workers).settings) == ({} if given else {"balance_classes": "true"})


def test_going_back_returns_the_classes_of_that_model(tmp_path):
    store, run = CheckpointStore(tmp_path), RunSpec(new_classes=True, workload="image-classification", preset="tiny")
    for number, classes in ((1, "ab"), (2, "abc")):
        store.save(Checkpoint(number, {"w": np.ones(len(classes))}, Lineage(tuple(classes)).state))
    for number, classes in ((1, "a,b"), (2, "a,b,c")):
        roll_back(store, number)
        assert json.loads(Lineage.read(run, store.newest()).task_config(run, 0)["settings"]) == {"classes": classes}


def test_a_wait_that_the_disk_did_not_take_is_written_later(tmp_path, monkeypatch):
    def fail(_descriptor):
        raise OSError(errno.ENOSPC, "No space left on device")

    with EventLog(tmp_path / "log") as log:
        log.emit(m.RunSubmitted(spec=RunSpec(every_s=1)))
        with monkeypatch.context() as disk:
            disk.setattr("neurofed.events.log.os.fsync", fail)
            log.emit(m.RunPaused(until_unix_s=5, fault="full"), must_write=False)
        assert describe_run_condition(log.snapshot()) == "stalled"
        log.emit(m.RunResumed())
        assert log.snapshot().fault == "full", "it holds until a round is saved"
        log.emit(m.CheckpointWritten(round=1))
        log.emit(m.RunPaused(until_unix_s=9))
        assert describe_run_condition(log.snapshot()) == "standing"
    assert [event.seq for event in read_events(tmp_path / "log")] == [1, 2, 3, 4, 5]


def test_refused_models_do_not_displace_kept_ones(tmp_path):
    store = CheckpointStore(tmp_path)
    for number in range(1, 25):
        store.save(saved := Checkpoint(number, {"w": np.ones(1)}, {MODEL_ROUND_KEY: 12} if number > 12 else {}))
        store.keep(saved)
    assert list(load_versions(store)) == list(range(12, 2, -1))


def test_going_back_returns_no_spent_privacy(tmp_path):
    store = CheckpointStore(tmp_path)
    for number in (1, 2):
        store.save(
            Checkpoint(number, {"w": np.ones(1)}, {}, {ROUNDS_KEY: np.array(number), "momentum": np.array(number)})
        )
    roll_back(store, 1)
    assert store.newest().memory == {ROUNDS_KEY: 2, "momentum": 1}


def test_the_terminal_has_the_current_model_and_the_drift(tmp_path):
    with EventLog(tmp_path / "log", clock=lambda: 86400.0) as log:
        snapshot = fold_all(map(log.emit, standing_run()))
    assert format_standing_run(snapshot) == [
        "current model: round 1 since 1970-01-02 00:00 UTC, 1 refused so far",
        "drift of accuracy, points: b -25",
    ]
