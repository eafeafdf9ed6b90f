"""When a standing run waits, which models it keeps, and what it shows."""

from __future__ import annotations

import numpy as np
import pytest
from support_own_data import standing_run

from neurofed.api.options import run_spec
from neurofed.errors import ConfigError
from neurofed.events.fold import fold_all
from neurofed.events.log import EventLog
from neurofed.report.lines import format_standing_run
from neurofed.standing import ends_burst
from neurofed.v1 import monitor_pb2 as m
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.fleet_pb2 import DataOffer
from server.fleet.workers import Worker
from server.privacy.central import ROUNDS_KEY
from server.rounds.checkpoint import MODEL_ROUND_KEY, Checkpoint, CheckpointStore
from server.rounds.evaluation import BackgroundThread, Evaluator, WorkerScores
from server.rounds.gate import ModelGate
from server.rounds.versions import load_versions, roll_back
from server.runs.waiting import WaitPolicy


def after_one_round(**options):
    run = run_spec("image-classification", data="c", workers=3, **options)
    workers = [Worker(name, 0, None, data={"c": DataOffer(examples=10)}) for name in "abc"]
    waiting = WaitPolicy(run, lambda: workers, lambda: 1250.0)
    rounds = [m.RoundView(round=1, checkpointed=True)]
    return (
        waiting,
        workers,
        m.Snapshot(rounds=rounds, started_unix_s=1000, burst=waiting.create_burst_event(m.Snapshot())),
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
    waiting, _, snapshot = after_one_round(every_s=1)
    snapshot.undone.extend([m.RoundView(round=2)] * attempts)
    assert waiting.plan_wait_after_failure(snapshot).until_unix_s == 1250 + wait_s
    assert waiting.plan_wait_after_failure(m.Snapshot()) is None


def test_only_workers_that_scored_both_models_decide():
    easy, hard = WorkerScores(10, {"accuracy": 0.9}), WorkerScores(10, {"accuracy": 0.2})

    def is_worse(candidate):
        scores, evaluator = (
            {"in-use": {1: easy, 2: hard}, "candidate": candidate},
            Evaluator(None, print, BackgroundThread()),
        )
        gate = ModelGate(RunSpec(max_drop=0.01), 2, None, evaluator, lambda _, purpose: scores[purpose])
        return gate.compare(None).is_worse(0.01)

    assert not is_worse({2: hard})
    assert is_worse({1: hard})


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


def test_the_terminal_has_the_model_in_use_and_the_drift(tmp_path):
    with EventLog(tmp_path / "log", clock=lambda: 86400.0) as log:
        snapshot = fold_all(map(log.emit, standing_run()))
    assert format_standing_run(snapshot) == [
        "in use: model of round 1 since 1970-01-02 00:00 UTC, 1 refused so far",
        "drift of accuracy, points: b -25",
    ]
