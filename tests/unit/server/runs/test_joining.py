"""How long a run waits for its workers."""

from __future__ import annotations

import asyncio
import mmap
import warnings
from collections.abc import Iterator
from pathlib import Path

import pytest

from neurofed.errors import NotEnoughWorkersError
from neurofed.events.log import EventLog
from neurofed.options import spec
from neurofed.v1 import monitor_pb2
from server.fleet.service import FleetService
from server.runs.joining import await_run

with warnings.catch_warnings():  # flwr imports typer, which imports names that click has deprecated
    warnings.simplefilter("ignore", DeprecationWarning)
    from server.runs.run import Run


@pytest.fixture
def log(tmp_path: Path) -> Iterator[EventLog]:
    log = EventLog(tmp_path / "events.jsonl")
    yield log
    log.close()


def _wait(log: EventLog, monkeypatch: pytest.MonkeyPatch, limit_s: float, *, begun: bool) -> int:
    """Wait for two of three workers, who join long after the usual limit. Returns how often it looked."""
    monkeypatch.setattr(spec, "DEFAULT_JOIN_TIMEOUT_S", 1e-6)
    run = spec.default_spec()
    run.workers, run.min_workers, run.join_timeout_s = 3, 2, limit_s
    looks = 0

    def joined() -> list[str]:
        nonlocal looks
        looks += 1
        return ["a", "b"] if looks > 50 else []

    await_run(log, run, joined, lambda: None, begun=begun)
    return looks


def test_a_run_that_has_begun_waits_for_as_many_as_it_needs(log: EventLog, monkeypatch: pytest.MonkeyPatch) -> None:
    assert _wait(log, monkeypatch, 1e-6, begun=True) == 51


@pytest.mark.parametrize(("limit_s", "begun"), [(1e-6, False), (2e-6, True)])
def test_before_its_start_or_with_a_limit_of_the_users_it_gives_up(
    log: EventLog, monkeypatch: pytest.MonkeyPatch, limit_s: float, begun: bool
) -> None:
    with pytest.raises(NotEnoughWorkersError, match="only 0 of 3 workers"):
        _wait(log, monkeypatch, limit_s, begun=begun)


def test_a_run_with_workers_of_its_own_does_not_wait_for_their_return(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(spec, "DEFAULT_JOIN_TIMEOUT_S", 0.01)

    async def fleet() -> FleetService:
        return FleetService()

    alone = asyncio.run(fleet())
    alone.workers_return = False
    asked = spec.default_spec()
    asked.join_timeout_s = 0.01
    run = Run(tmp_path / "r")
    run.log.emit(monitor_pb2.RunSubmitted(run_id="r", spec=asked))
    run.log.emit(monitor_pb2.RunStarted(first_round=1, parameters=5))
    run.train(alone, 1)
    assert run.snapshot.exit_code == NotEnoughWorkersError.exit_code


def test_an_aggregator_that_runs_out_of_memory_names_what_to_change(tmp_path: Path) -> None:
    run = Run(tmp_path / "r")
    run.log.emit(monitor_pb2.RunSubmitted(run_id="r", spec=spec.default_spec()))
    run.train_with(lambda: mmap.mmap(-1, 1 << 60))
    assert run.snapshot.reason.startswith("the aggregator ran out of memory: use a smaller workload.size")
