"""Whatever operators, runs and restarts do to a folder of runs, the models that are in use stay."""

import contextlib
import random
from types import SimpleNamespace

import numpy as np
import pytest

import neurofed
from neurofed.errors import CheckpointError, RunNotFoundError, RunStateError
from neurofed.v1 import monitor_pb2 as m
from neurofed.v1.control_pb2 import RunState
from server.fleet.workers import Worker
from server.models.deployments import IN_USE_FILE
from server.models.versions import load_version
from server.rounds.checkpoint import Checkpoint
from server.runs.queue import RunManager

ABSENT_BOARD = Worker("gate", 1, None, lost=True, served_earlier=("",))
FLEET = SimpleNamespace(roster=lambda: [ABSENT_BOARD], announce_ended=lambda _: None)


class Folder:
    def __init__(self, path, seed):
        self.path, self.random, self.runs = path, random.Random(seed), RunManager(path, FLEET)
        self.submitted = 0

    def choose_run(self):
        return self.random.choice([entry.run_id for entry in self.runs.entries()] or ["none"])

    def submit(self):
        self.submitted += 1
        options = self.random.choice([{"rounds": 3}, {"rounds": 99, "every_s": 60, "burst": 2}])
        self.runs.submit(neurofed.run_spec("image-classification", preset="tiny", **options), f"r{self.submitted}")

    def train(self):
        run = self.runs.get(self.choose_run())
        for _ in range(self.random.randint(1, 5)):
            if run.log.closed:
                return
            number = len(run.snapshot.rounds) + 1
            run.log.emit(m.RoundStarted(round=number))
            run.checkpoints.save(Checkpoint(number, {"weight": np.array([number])}, {}))
            run.log.emit(m.CheckpointWritten(round=number))
            if number == run.snapshot.spec.rounds:
                self.end(run, RunState.RUN_STATE_COMPLETED)

    def end(self, run, state):
        if not run.log.closed:
            run.log.emit(m.RunFinished(state=state))
            run.log.close()

    def delete(self):
        run = self.runs.get(self.choose_run())
        self.end(run, RunState.RUN_STATE_STOPPED)
        self.runs.delete(run.run_id)

    def choose(self):
        self.runs.choose_model(self.choose_run(), self.random.choice([None, 1, 2, 3]))

    def unpin(self):
        self.runs.unpin_model("")

    def restart(self):
        self.runs.close(stop=False)
        if self.random.random() < 0.5 and (self.path / IN_USE_FILE).exists():
            (self.path / IN_USE_FILE).write_text("{")
        self.runs = RunManager(self.path, FLEET)
        self.runs.recover()

    def read_deployed(self):
        return [(model.run_id, model.round) for model in self.runs.list_models_in_use()]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_the_deployed_model_always_exists(tmp_path, seed):
    folder = Folder(tmp_path, seed)
    steps = [folder.submit, folder.train, folder.train, folder.delete, folder.choose, folder.unpin, folder.restart]
    for step in [folder.submit, folder.train, *folder.random.choices(steps, k=40)]:
        before = folder.read_deployed()
        with contextlib.suppress(CheckpointError, RunNotFoundError, RunStateError):
            step()
        deployed = folder.read_deployed()
        if step in (folder.submit, folder.delete, folder.restart):
            assert deployed == before, step.__name__
        for run_id, model_round in deployed:
            assert load_version(tmp_path / run_id, model_round).model["weight"] == [model_round]
    assert folder.read_deployed()
    folder.runs.close(stop=False)
