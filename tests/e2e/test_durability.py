"""What survives: kills, restarts, pauses, damaged checkpoints, full disks, results that come twice."""

from __future__ import annotations

import json
import os
import resource
import signal
from typing import Any

import pytest
import support.paced

pytestmark = pytest.mark.e2e

ASKED = (*support.paced.CHOSEN, "--seed", "3", "--workers", "2")


def _submit(federation: Any, run_id: str, *options: str) -> None:
    done = federation.command("submit", "--address", federation.address, *ASKED, *options, "--run-id", run_id)
    assert done.returncode == 0, done.stderr


def _ask(federation: Any, command: str, run_id: str) -> Any:
    return federation.command(command, run_id, "--address", federation.address)


def _states(federation: Any) -> dict[str, str]:
    listed = federation.command("runs", "--address", federation.address, "--json")
    assert listed.returncode == 0, listed.stderr
    return {row["run_id"]: row["state"] for row in json.loads(listed.stdout)}


def _digests(federation: Any, run_id: str) -> list[str]:
    report = federation.report(run_id)
    assert (report["state"], report["reason"]) == ("completed", "")
    return [view["model_sha256"] for view in report["rounds"]]


@pytest.fixture(scope="module")
def whole(undisturbed: Any) -> list[str]:
    """The models after each of five rounds that nothing befell."""
    undisturbed.train(*ASKED[:-2], "--rounds", "5", run_id="whole")
    return _digests(undisturbed, "whole")


def _restart(federation: Any, server: Any, number: int) -> Any:
    os.kill(server.pid, number)
    server.wait()
    return federation.start_server("--out", "runs", listen=federation.address)


@pytest.mark.slow
def test_an_aggregator_killed_again_and_again_gives_the_same_weights(federation: Any, whole: list[str]) -> None:
    server = federation.start_server("--out", "runs")
    workers = federation.start_workers(2)
    federation.hold_at("cut", "checkpoint_written")
    _submit(federation, "cut", "--rounds", "5")
    for next_kind in ("round_started", "task_sent", "task_progress", "result_received", "round_aggregated"):
        federation.wait_for_hold()
        server.kill()
        server.wait()
        federation.hold_at("cut", next_kind, len(federation.events("cut", next_kind)) + 1)
        server = federation.start_server("--out", "runs", listen=federation.address)
    federation.wait_for_hold()
    _restart(federation, server, signal.SIGKILL)
    end = federation.wait_for("cut", "run_finished").run_finished
    assert (end.exit_code, end.reason) == (0, "")
    assert _digests(federation, "cut") == whole
    assert [worker.poll() for worker in workers] == [None, None], "the same processes came back"
    counted: set[tuple[int, str]] = set()
    for event in federation.events("cut"):
        if event.WhichOneof("payload") == "run_started":
            counted.clear()  # what an earlier aggregator received is gone with it, or part of a checkpoint
        elif event.WhichOneof("payload") == "result_received":
            result = (event.result_received.round, event.result_received.worker)
            assert result not in counted
            counted.add(result)
    assert all(event.round_aggregated.updates == 2 for event in federation.events("cut", "round_aggregated"))


@pytest.mark.slow
def test_a_worker_killed_in_a_round_comes_back_and_gives_the_same_weights(federation: Any, whole: list[str]) -> None:
    federation.start_server("--out", "runs", "--grace-s", "60")
    workers = federation.start_workers(2)
    federation.hold_at("cut", "task_progress")
    _submit(federation, "cut", "--rounds", "3")
    federation.wait_for_hold()
    workers[1].kill()
    workers[1].wait()
    federation.hold_at("cut", "round_aggregated")
    returned = federation.start("worker", "join", federation.address, "--name", "worker-1")
    federation.wait_for_hold()
    returned.kill()
    returned.wait()
    federation.release()
    federation.start("worker", "join", federation.address, "--name", "worker-1")
    assert _digests(federation, "cut") == whole[:3]
    assert federation.events("cut", "worker_lost") == []


@pytest.mark.slow
def test_workers_that_all_restart_in_a_round_are_awaited_and_give_the_same_weights(
    federation: Any, whole: list[str]
) -> None:
    federation.start_server("--out", "runs", "--grace-s", "0.1")
    workers = federation.start_workers(2)
    federation.hold_at("cut", "task_progress")
    _submit(federation, "cut", "--rounds", "3")
    federation.wait_for_hold()
    for worker in workers:
        worker.send_signal(signal.SIGTERM)
    federation.release()
    assert [worker.wait(100) for worker in workers] == [0, 0]
    federation.wait_for("cut", "worker_drained", 2)
    federation.start_workers(2)
    assert _digests(federation, "cut") == whole[:3]
    assert federation.events("cut", "worker_lost") == []


@pytest.mark.slow
def test_a_run_rests_while_its_workers_are_away_for_longer_and_gives_the_same_weights(
    federation: Any, whole: list[str]
) -> None:
    federation.start_server("--out", "runs")
    workers = federation.start_workers(2)
    federation.hold_at("cut", "round_aggregated")
    _submit(federation, "cut", "--rounds", "3", "--join-timeout-s", "10")
    federation.wait_for_hold()
    federation.hold_at("cut", "task_progress", len(federation.events("cut", "task_progress")) + 1)
    federation.wait_for_hold()
    for worker in workers:
        worker.send_signal(signal.SIGTERM)
    federation.release()
    federation.wait_for("cut", "worker_lost", 2)
    note = federation.wait_for("cut", "run_noted").run_noted.text
    assert note.startswith("the run waits for worker-0, worker-1 to reconnect: round "), note
    federation.start_workers(2)
    assert _digests(federation, "cut") == whole[:3]


@pytest.mark.slow
def test_aggregator_and_workers_end_in_order_and_the_run_goes_on_with_the_same_weights(
    federation: Any, whole: list[str]
) -> None:
    server = federation.start_server("--out", "runs")
    workers = federation.start_workers(2)
    federation.hold_at("cut", "checkpoint_written")
    _submit(federation, "cut", "--rounds", "3")
    federation.wait_for_hold()
    server.send_signal(signal.SIGTERM)
    federation.release()
    assert server.wait(100) == 0, federation.log_of(server)
    for worker in workers:
        worker.send_signal(signal.SIGTERM)
        assert worker.wait(100) == 0, federation.log_of(worker)
    federation.start_server("--out", "runs", "--resume", "cut")
    federation.start_workers(2)
    assert _digests(federation, "cut") == whole[:3]


@pytest.mark.slow
def test_a_queue_with_a_paused_run_outlives_its_aggregator(federation: Any) -> None:
    server = federation.start_server("--out", "runs")
    for run_id in ("first", "second", "third"):
        _submit(federation, run_id, "--rounds", "3")
    federation.hold_at("first", "result_received")
    workers = federation.start_workers(2)
    federation.wait_for_hold()
    assert _ask(federation, "pause", "first").returncode == 0
    federation.hold_at("second", "result_received")
    federation.wait_for_hold()
    paused = [event.WhichOneof("payload") for event in federation.events("first")]
    assert {"checkpoint_written", "model_evaluated"} <= set(paused[-4:]), "its round was brought to an end"
    assert paused[-1] == "run_paused"
    server.terminate()
    federation.hold_at("third", "result_received")
    server.wait()
    assert federation.events("second", "run_finished") == []
    server = federation.start_server("--out", "runs", listen=federation.address)
    federation.wait_for_hold()
    assert _states(federation) == {"third": "running", "second": "completed", "first": "paused"}
    server = _restart(federation, server, signal.SIGKILL)
    federation.wait_for("third", "run_finished")
    assert _states(federation)["first"] == "paused"
    assert _ask(federation, "resume", "first").returncode == 0
    assert _digests(federation, "first") == _digests(federation, "second") == _digests(federation, "third")
    assert [worker.poll() for worker in workers] == [None, None], "the workers stayed joined"
    refused = _ask(federation, "pause", "first")
    assert (refused.returncode, len(refused.stderr.splitlines())) == (36, 1), refused.stderr
    assert _ask(federation, "pause", "nothing").returncode == 32


@pytest.mark.slow
def test_a_waiting_or_paused_run_can_be_stopped(federation: Any) -> None:
    federation.start_server("--out", "runs")
    for run_id in ("a", "b", "c"):
        _submit(federation, run_id, "--rounds", "2")
    assert _ask(federation, "pause", "b").returncode == 0
    for run_id in ("b", "c", "a"):
        assert _ask(federation, "stop", run_id).returncode == 0
        federation.wait_for(run_id, "run_finished")
        assert _ask(federation, "monitor", run_id).returncode == 35
    assert set(_states(federation).values()) == {"stopped"}


@pytest.mark.slow
def test_a_damaged_checkpoint_is_told_of_and_the_one_before_is_taken(federation: Any, whole: list[str]) -> None:
    server = federation.start_server("--out", "runs")
    federation.start_workers(2)
    federation.hold_at("cut", "checkpoint_written", 3)
    _submit(federation, "cut", "--rounds", "5")
    federation.wait_for_hold()
    os.kill(server.pid, signal.SIGKILL)
    server.wait()
    *_, newest = sorted((federation.runs / "cut" / "checkpoints").glob("round-*"))
    data = bytearray(newest.read_bytes())
    data[len(data) // 2] ^= 0x10
    newest.write_bytes(data)
    federation.start_server("--out", "runs", listen=federation.address)
    skipped = federation.wait_for("cut", "checkpoint_skipped").checkpoint_skipped
    assert skipped.file == f"checkpoints/{newest.name}"
    federation.wait_for("cut", "run_finished")
    starts = [event.run_started.first_round for event in federation.events("cut", "run_started")]
    assert starts == [1, int(newest.stem.partition("-")[2])]
    assert _digests(federation, "cut") == whole


@pytest.mark.slow
def test_a_full_disk_ends_the_run_with_a_reason_and_spoils_nothing(federation: Any, whole: list[str]) -> None:
    server = federation.start_server("--out", "runs")
    workers = federation.start_workers(2)
    federation.hold_at("cut", "checkpoint_written")
    _submit(federation, "cut", "--rounds", "3")
    federation.wait_for_hold()
    _, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    size = (federation.runs / "cut" / "events.jsonl").stat().st_size
    resource.prlimit(server.pid, resource.RLIMIT_FSIZE, (size + 300, hard))  # no file may grow beyond that
    federation.release()
    watched = _ask(federation, "monitor", "cut")
    assert watched.returncode == 37, watched.stderr
    assert "cannot write to" in watched.stderr.splitlines()[-1]
    assert server.poll() is None
    resource.prlimit(server.pid, resource.RLIMIT_FSIZE, (hard, hard))
    assert _ask(federation, "resume", "cut").returncode == 0
    assert _digests(federation, "cut") == whole[:3]
    assert [worker.poll() for worker in workers] == [None, None], "the streams did not suffer"


@pytest.mark.slow
def test_a_run_file_gives_options_that_environment_and_flags_overrule(
    federation: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    federation.start_server("--out", "runs")
    file = federation.folder / "run.toml"
    file.write_text(
        'run-id = "r"\npreset = "tiny"\nrounds = 7\nseed = 5\nmin-workers = 1\ntrace = false\n'
        "[settings]\nlr = 0.5\nlocal_epochs = 3\n"
    )
    monkeypatch.setenv("NEUROFED_SUBMIT_SEED", "6")
    monkeypatch.setenv("NEUROFED_SUBMIT_ROUNDS", "8")
    flags = ("--rounds", "9", "--set", "workload.lr=0.25", "--address", federation.address)
    done = federation.command("submit", "run.toml", *flags)
    assert (done.returncode, done.stdout) == (0, "r\n"), done.stderr
    spec = federation.wait_for("r", "run_submitted").run_submitted.spec
    assert (spec.preset, spec.rounds, spec.seed, spec.min_workers, spec.workers) == ("tiny", 9, 6, 1, 5)
    assert (spec.trace, dict(spec.settings)) == (False, {"lr": "0.25", "local_epochs": "3"})
    for text, code, hint in (
        ("round = 3", 11, "did you mean 'rounds'?"),
        ("rounds = ", 10, "run.toml"),
        ("settings = 3", 10, "[settings]"),
        ("[settings]\nlrr = 1", 13, "lrr"),
        ("workers = 0", 10, "workers"),
    ):
        file.write_text(text)
        wrong = federation.command("submit", "run.toml", "--address", federation.address)
        assert wrong.returncode == code, wrong.stderr
        assert hint in wrong.stderr.splitlines()[-1]
    assert federation.command("submit", "no.toml", "--address", federation.address).returncode == 10
