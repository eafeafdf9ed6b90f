import fcntl
from contextlib import contextmanager
from types import SimpleNamespace

import pytest
from support.predict import stored_run
from support.web import COMPLETED, new_run

import neurofed
from neurofed.errors import RunNotFoundError, RunStateError
from neurofed.events.log import EventLog
from neurofed.v1.monitor_pb2 import CheckpointWritten, RoundStarted
from server.runs.queue import RunManager

SPEC = neurofed.run_spec("video-classification", preset="tiny", rounds=1)


@pytest.fixture
def folder(tmp_path):
    for name in ("old", "new"):
        with EventLog(stored_run(tmp_path, name, SPEC) / "events.jsonl") as log:
            for payload in (RoundStarted(round=1), CheckpointWritten(round=1), COMPLETED):
                log.emit(payload)
    return tmp_path


@contextmanager
def manage(folder, *workers):
    runs = RunManager(folder, SimpleNamespace(workers=lambda: list(workers)))
    try:
        yield runs
    finally:
        runs.close(stop=False)


def board(*, serves, session="1"):
    return SimpleNamespace(name="gate", session=session, serves=serves, serves_data=(), data={})


def test_a_deleted_run_stays_gone_and_the_boards_follow_another(folder):
    with manage(folder, board(serves=False)) as runs:
        assert [model.run_id for model in runs.list_models_in_use()] == ["new"]
        runs.delete("new")
        assert [(model.run_id, model.missing) for model in runs.list_models_in_use()] == [("old", False)]
    assert not [path for path in folder.rglob("*") if "new" in path.relative_to(folder).parts]
    with manage(folder) as runs:
        assert [entry.run_id for entry in runs.entries()] == ["old"]
        runs.delete("old")
        assert runs.list_models_in_use() == runs.entries() == []
        assert runs.submit(neurofed.run_spec("video-classification", preset="tiny"), "old").snapshot.rounds == []


@pytest.mark.parametrize("worker", [board(serves=True), board(serves=False, session="")], ids=["serves", "unknown"])
def test_a_model_that_boards_use_is_protected(folder, worker):
    with manage(folder, worker) as runs:
        with pytest.raises(RunStateError, match="gate may predict"):
            runs.delete("new")
        runs.choose_model("old")
        runs.delete("new")
    assert (folder / "old/events.jsonl").exists()


def test_a_pinned_model_is_protected_and_outlasts_the_followed_run(folder):
    with manage(folder) as runs:
        runs.choose_model("old", 1)
        with pytest.raises(RunStateError, match="pinned"):
            runs.delete("old")
        runs.delete("new")
        runs.unpin_model("")
        assert [(model.run_id, model.missing) for model in runs.list_models_in_use()] == [("old", False)]


def test_unfinished_runs_and_their_initial_models_stay(folder):
    with manage(folder) as runs:
        runs.submit(neurofed.run_spec("video-classification", preset="tiny", initial="old@1"), "next")
        for name, reason in (("next", "has not ended"), ("old", "'next' starts from")):
            with pytest.raises(RunStateError, match=reason):
                runs.delete(name)
        runs.stop("next")
        runs.delete("old")


@pytest.mark.parametrize("name", ["", "..", ".", "absent"])
def test_only_a_listed_run_is_deleted(folder, name):
    with manage(folder) as runs, pytest.raises(RunNotFoundError):
        runs.delete(name)


def test_a_run_that_another_process_writes_stays(tmp_path):
    run = new_run(tmp_path)
    run.log.emit(COMPLETED)
    run.log.close()
    with manage(tmp_path) as runs, (tmp_path / "r/events.jsonl").open() as log:
        fcntl.flock(log, fcntl.LOCK_EX)
        with pytest.raises(RunStateError, match="another process"):
            runs.delete("r")
        assert len(runs.entries()) == 1
