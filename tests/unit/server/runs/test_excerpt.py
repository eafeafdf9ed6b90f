"""Snapshots of runs with more rounds than a message takes."""

from __future__ import annotations

from pathlib import Path

import grpc
import pytest
from support.monitor import Stage, a_round

from neurofed.link import channels
from neurofed.v1 import monitor_pb2 as m
from neurofed.v1.control_pb2 import ListRunsResponse, RunEntry
from neurofed.v1.monitor_pb2_grpc import MonitorServiceStub
from server.runs.services import limit_rounds, limit_runs


def _numbers(response: m.GetSnapshotResponse) -> list[int]:
    return [view.round for view in response.snapshot.rounds]


def _run(rounds: int, workers: int) -> m.Snapshot:
    parts = [m.WorkerRound(name=f"w{k}", metrics={f"number-{i}": 1.0 for i in range(20)}) for k in range(workers)]
    return m.Snapshot(run_id="r", rounds=[m.RoundView(round=n, workers=parts) for n in range(1, rounds + 1)])


@pytest.mark.slow
def test_a_run_of_any_length_is_read_over_the_link(tmp_path: Path) -> None:
    with Stage(tmp_path) as stage:
        stage.submit("r")
        for number in range(1, 12):
            stage.play("r", *a_round(number, ["a"]), m.TaskFailed(worker="b", round=number, reason="x" * 1_000_000))
        whole = stage.runs.get("r").snapshot
        with grpc.insecure_channel(
            stage.address, options=[*channels.OPTIONS, ("grpc.primary_user_agent", "test")]
        ) as channel:
            ask = MonitorServiceStub(channel).GetSnapshot
            newest = ask(m.GetSnapshotRequest(run_id="r"), timeout=60)
            rest = ask(m.GetSnapshotRequest(run_id="r", before_round=newest.snapshot.rounds[0].round), timeout=60)
    assert whole.ByteSize() > channels.MAX_MESSAGE_BYTES
    assert newest.earlier_rounds == len(rest.snapshot.rounds) > 0
    assert rest.earlier_rounds == 0
    assert [*rest.snapshot.rounds, *newest.snapshot.rounds] == list(whole.rounds)
    assert newest.snapshot.seq == whole.seq


def test_as_many_rounds_come_as_fit_and_no_more_than_are_asked_for() -> None:
    fits = _run(3, 5).ByteSize() + 100
    assert _numbers(limit_rounds(_run(3, 5), m.GetSnapshotRequest(), fits)) == [1, 2, 3]
    response = limit_rounds(_run(9, 5), m.GetSnapshotRequest(), fits)
    assert (_numbers(response), response.earlier_rounds) == ([7, 8, 9], 6)
    assert response.ByteSize() <= fits
    assert _numbers(limit_rounds(_run(9, 5), m.GetSnapshotRequest(before_round=5, max_rounds=2), fits)) == [3, 4]
    assert _numbers(limit_rounds(_run(0, 5), m.GetSnapshotRequest(), fits)) == []


def test_a_round_too_large_by_itself_comes_without_its_workers_numbers() -> None:
    response = limit_rounds(_run(2, 500), m.GetSnapshotRequest(), 20_000)
    assert (_numbers(response), response.earlier_rounds) == ([2], 1)
    assert len(response.snapshot.rounds[0].workers) == 500
    assert response.ByteSize() <= 20_000


def test_of_a_long_list_of_runs_the_newest_come() -> None:
    runs = [RunEntry(run_id=f"run-{number}", reason="x" * 100) for number in range(50)]
    found = limit_runs(runs, 1000)
    assert found == runs[: len(found)]
    assert 900 - 150 < ListRunsResponse(runs=found).ByteSize() <= 1000
    assert limit_runs(runs) == runs
