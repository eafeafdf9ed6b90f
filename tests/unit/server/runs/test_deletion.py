import errno
import fcntl
import os
import shutil
from contextlib import contextmanager
from types import SimpleNamespace

import pytest
from support.predict import stored_run
from support.web import COMPLETED, new_run

import neurofed
from neurofed.errors import RunNotFoundError, RunStateError
from neurofed.events.log import EventLog
from neurofed.v1.monitor_pb2 import CheckpointWritten, RoundStarted
from server.fleet.roster_file import ROSTER_FILE, encode_roster, load_roster, save_roster
from server.fleet.workers import Worker
from server.models.deployments import COPY_FILE, DAMAGED_FILE, IN_USE_FILE, read_choices
from server.runs.deletion import move_to_trash
from server.runs.ownership import own_folder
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
def manage(folder, *workers, announce=lambda _ended: None, **options):
    runs = RunManager(folder, SimpleNamespace(roster=lambda: list(workers), announce_ended=announce), **options)
    try:
        yield runs
    finally:
        runs.close(stop=False)


def board(*, serves, session="1"):
    return Worker("gate", 1, None, session=session, serves=serves)


def restart(worker, folder):
    save_roster(folder / ROSTER_FILE, encode_roster([worker]))
    return load_roster(folder / ROSTER_FILE, None)["gate"]


def test_a_deleted_run_stays_gone_and_no_other_model_is_deployed(folder):
    with manage(folder, restart(board(serves=False), folder)) as runs:
        assert [model.run_id for model in runs.list_models_in_use()] == ["new"]
        runs.delete("new")
        assert not runs.list_models_in_use()
    assert not [path for path in folder.rglob("*") if "new" in path.relative_to(folder).parts]
    with manage(folder) as runs:
        assert [entry.run_id for entry in runs.entries()] == ["old"]
        runs.delete("old")
        assert runs.list_models_in_use() == runs.entries() == []
        assert runs.submit(neurofed.run_spec("video-classification", preset="tiny"), "old").snapshot.rounds == []


@pytest.mark.parametrize("worker", [board(serves=True), board(serves=False, session="")], ids=["serves", "unknown"])
@pytest.mark.parametrize("is_away", [False, True])
def test_a_model_that_boards_use_is_protected(folder, worker, is_away):
    with manage(folder, restart(worker, folder) if is_away else worker) as runs:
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
        with pytest.raises(RunStateError, match="'next' starts from"):
            runs.delete("old")
        runs.delete("next")
        runs.delete("old")


def test_a_completed_run_needs_its_initial_model_no_longer(folder):
    with manage(folder) as runs:
        run = runs.submit(neurofed.run_spec("video-classification", preset="tiny", initial="old"), "next")
        run.log.emit(COMPLETED)
        runs.delete("old")


@pytest.mark.parametrize("damaged", [[IN_USE_FILE], [COPY_FILE], [IN_USE_FILE, COPY_FILE]])
def test_a_damaged_list_of_deployed_models_loses_no_pin(folder, damaged):
    with manage(folder) as runs:
        runs.choose_model("old", 1)
    for name in damaged:
        (folder / name).write_text("{")
    for single_run in (True, False, False):
        with manage(folder, board(serves=True), single_run=single_run) as runs:
            for name in ("old", "new"):
                with pytest.raises(RunStateError):
                    runs.delete(name)
    assert read_choices(folder)[""].pinned.run_id == "old"
    assert (folder / DAMAGED_FILE).exists() == (len(damaged) == 2)


def test_a_guest_deletes_nothing_beside_an_aggregator_and_never_a_deployed_model(folder):
    with own_folder(folder), manage(folder), manage(folder, single_run=True) as guest:
        with pytest.raises(RunStateError, match="another aggregator uses"), own_folder(folder):
            pass
        for change in (guest.delete, guest.choose_model, guest.unpin_model):
            with pytest.raises(RunStateError, match="neurofed server"):
                change("old")
    with manage(folder, single_run=True) as guest:
        with pytest.raises(RunStateError, match="is deployed"):
            guest.delete("new")
        guest.delete("old")


def test_an_interrupted_deletion_is_completed_at_the_next_start(folder):
    with manage(folder):
        move_to_trash(folder / "new")
    with manage(folder) as runs:
        assert not runs.list_models_in_use()
    assert [path.name for path in folder.iterdir() if path.is_dir()] == ["old"]


def test_a_run_is_deleted_from_a_full_disk(folder, monkeypatch):
    def fail_while_full(create):
        def call(path, *args, **kwargs):
            creates = create is not real_open or args[0] & os.O_CREAT
            if creates and len(list(folder.glob("*/checkpoints"))) == 2:
                raise OSError(errno.ENOSPC, "No space left on device")
            return create(path, *args, **kwargs)

        return call

    real_open = os.open
    with manage(folder) as runs:
        monkeypatch.setattr(os, "open", fail_while_full(os.open))
        monkeypatch.setattr(os, "mkdir", fail_while_full(os.mkdir))
        runs.delete("new")
    assert read_choices(folder) == {}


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


def test_workers_hear_of_deleted_runs_after_a_restart_and_of_no_run_that_is_needed(folder):
    def list_ended():
        announced = []
        with manage(folder, announce=announced.append) as runs:
            runs.close(stop=False)
            runs.start()
        return {run.run_id: run.is_deleted for run in announced[-1].runs}

    with manage(folder) as runs:
        for name in ("stopped", "deleted", "moved"):
            runs.stop(runs.submit(neurofed.run_spec("video-classification", preset="tiny"), name).run_id)
        runs.delete("deleted")
    (folder / "archive").mkdir()
    shutil.move(folder / "moved", folder / "archive/moved")
    assert list_ended() == {"deleted": True, "moved": False, "old": False}
    shutil.move(folder / "archive/moved", folder / "moved")
    assert list_ended() == {"deleted": True, "old": False}
