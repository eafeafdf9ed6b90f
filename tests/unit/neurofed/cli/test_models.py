"""`neurofed models` with a stored run."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from support.predict import stored_run

from neurofed.api import trained_model
from neurofed.cli import cli
from neurofed.errors import CheckpointError, RunNotFoundError, RunStateError
from neurofed.events.log import EventLog, fold_log
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import ModelEvaluated, RoundStarted
from server.rounds.checkpoint import Checkpoint, CheckpointStore

PICTURES = RunSpec(workload="image-classification", preset="tiny", data="camera", settings={"classes": "blue,red"})


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A run with two rounds. The second made the model worse."""
    monkeypatch.chdir(tmp_path)
    folder = stored_run(Path("runs"), "birds", PICTURES)
    store = CheckpointStore(folder / "checkpoints")
    newest = store.newest()
    assert newest
    store.save(Checkpoint(2, {name: -array for name, array in newest.model.items()}, {}))
    log = EventLog(folder / "events.jsonl")
    log.emit(ModelEvaluated(round=1, metrics={"accuracy": 0.8, "loss": 0.5}))
    log.emit(RoundStarted(round=2))
    log.emit(ModelEvaluated(round=2, metrics={"accuracy": 0.6, "loss": 0.9, "workers/loss": 0.8}))
    log.close()
    return folder


def run(*arguments: str) -> Result:
    return CliRunner().invoke(cli, ["models", *arguments])


@pytest.mark.slow
def test_models_have_their_scores(folder: Path) -> None:
    assert run("birds").stdout.splitlines() == [
        "round 2     deployed  accuracy 60.0 %  loss 0.900",
        "round 1               accuracy 80.0 %  loss 0.500  best, selected by its score",
    ]
    assert json.loads(run(str(folder), "--json").stdout)[1] == {
        "round": 1,
        "in_use": False,
        "current": False,
        "best": True,
        "metrics": {"accuracy": 0.8, "loss": 0.5},
    }


@pytest.mark.slow
@pytest.mark.parametrize("choice", ["1", "best"])
def test_one_command_goes_back(folder: Path, choice: str) -> None:
    done = run("birds", "--use", choice, "--json")
    assert [(row["round"], row["in_use"]) for row in json.loads(done.stdout)] == [(2, False), (1, True)]
    model = trained_model.load_from_run("birds", Path("runs"))
    assert (model.round_number, model.selected) == (1, True)
    assert fold_log(folder / "events.jsonl").notes[-1].endswith("the run goes back to the model of round 1")


@pytest.mark.slow
def test_what_cannot_be_used(folder: Path) -> None:
    assert isinstance(run("birds", "--use", "7").exception, CheckpointError)
    assert "expected 'best' or the number of a round" in run("birds", "--use", "worst").stderr
    assert isinstance(run("fish").exception, RunNotFoundError)
    log = EventLog(folder / "events.jsonl")
    refused = run("birds", "--use", "1")
    log.close()
    assert isinstance(refused.exception, RunStateError)
    assert "--address" in str(refused.exception)


@pytest.mark.slow
def test_a_run_without_models() -> None:
    stored_run(Path("runs"), "new", PICTURES, rounds=0)
    done = run("new")
    assert (done.exit_code, done.stdout) == (0, "")
    assert "wait until the run has finished a round" in done.stderr
