"""A feature of the rounds is one stage, and a plain run has none."""

from dataclasses import replace

import pytest
from support.standing import create_grid

import neurofed
from neurofed.options.plan import RunPlan
from neurofed.v1.control_pb2 import RunSpec, RunState
from server.flower_runtime.app import new_run, run_app
from server.flower_runtime.grid import ObservedGrid
from server.rounds.stages import Stage


@pytest.mark.parametrize(
    ("plan", "options", "stages"),
    [
        (RunPlan(), {}, []),
        (RunPlan(start="shipped", choice="compared"), {}, ["selection"]),
        (RunPlan(sums_after_training=True), {"strategy": "fedavg"}, ["head-refit", "selection"]),
        (RunPlan(), {"every_s": 60, "data": "own", "max_drop": 0.1}, ["selection"]),
        (RunPlan(start="initial"), {}, ["selection"]),
    ],
)
def test_the_plan_lists_the_stages(plan, options, stages):
    assert plan.list_stages(RunSpec(**options)) == stages


class EarlyStopping(Stage):
    """Trains only one more round after a round that has hardly lowered the loss."""

    def __init__(self, context):
        self._evaluator = context.scorer.evaluator
        self._losses = []

    def before_training(self, current):
        self._losses.append(self._evaluator.score(current.previous)["loss"])
        if len(self._losses) > 1 and self._losses[-1] > 0.9 * self._losses[-2]:
            current.make_last()


@pytest.mark.slow
def test_early_stopping_is_one_stage_and_the_other_stages_follow_it(tmp_path):
    options = neurofed.run_spec("image-classification", preset="tiny", workers=3, rounds=50, local_steps=1)
    options.settings["last_sums"] = "true"
    run = new_run(tmp_path / "run", options)
    services = replace(run.services, extra_stages=[EarlyStopping])
    run.train_with(lambda: run_app(services, ObservedGrid(create_grid(), run.log.emit), run.snapshot.spec, 1))

    snapshot = run.snapshot
    last = snapshot.rounds[-1].round
    assert snapshot.state == RunState.RUN_STATE_COMPLETED, snapshot.reason
    assert 1 < last < 50
    assert (snapshot.sums.round, snapshot.model_round) == (last, last), "the last round has had the head refit"
