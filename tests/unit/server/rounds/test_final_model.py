"""A run with a round of sums keeps the model of round 0, unless a later one scores at least as well."""

from types import SimpleNamespace

import numpy as np
import pytest
from support.apps import AppGrid
from support.backbones import write_tiny_resnet
from support.folders import write_image, write_parts

import neurofed
from neurofed import flower
from neurofed.events.log import EventLog, fold_rounds
from neurofed.options import spec
from neurofed.options.plan import RunPlan, read_plan
from neurofed.report.data import report_data
from neurofed.v1 import monitor_pb2 as m
from neurofed.v1.control_pb2 import RunSpec, RunState
from server.choice.selection import ModelSelection
from server.flower_runtime.app import new_run, run_app
from server.flower_runtime.grid import ObservedGrid
from server.models.versions import load_version
from server.rounds.checkpoint import Checkpoint, CheckpointStore
from server.rounds.evaluation import Evaluator, InlineWork, WorkerScores
from server.rounds.model_parts import ModelParts
from server.rounds.stages import StageContext
from worker import client_app
from workloads.image_classification.advice import advise_on_preset


def advise(before, after):
    return advise_on_preset(before["accuracy"], after["accuracy"], fine_tunes=True)


def log_run(folder, correct, *, ends_with_sums=False, plan=None):
    """Log a run whose rounds, from 0, have so many correct examples. Without a plan, it is of version 0.4."""
    store, log = CheckpointStore(folder / "checkpoints"), EventLog(folder / "events.jsonl")
    store.folder.mkdir()
    log.emit(m.RunSubmitted(run_id="r", spec=RunSpec(rounds=len(correct) - 1, data="photos")))
    if plan:
        log.emit(plan.to_event())
    log.emit(m.HandOverPlanned(ends_with_sums=ends_with_sums))
    n = 400
    for number, c in enumerate(correct):
        log.emit(m.RoundStarted(round=number) if number else m.TaskSent(worker="a", kind="evaluate"))
        log.emit(m.ScoresReceived(worker="a", round=number, examples=n))
        scores = {"accuracy": c / n, "workers/accuracy": c / n, "balanced-accuracy": c / n, "loss": 1.0}
        log.emit(m.ModelEvaluated(round=number, metrics=scores, sums=[n, n, c, n, c, c], wall_s=1))
        store.save(Checkpoint(number, {"w": np.full(1, number, np.float32)}, {}), log.snapshot().best_rounds[-1].round)
        if not number:
            store.save_fallback(store.newest())
    return store, log


def end_run(folder, correct, plan):
    store, log = log_run(folder, correct, plan=plan)

    def score(_round, model, _purpose):
        number = model.round_number
        return {1: WorkerScores(400, {"accuracy": correct[number] / 400})}

    evaluator = Evaluator(None, log.emit, InlineWork())
    scorer = SimpleNamespace(evaluator=evaluator, score_at_workers=score, name_worker=str, list_workers=set)
    context = StageContext(RunSpec(), read_plan(log.snapshot()), scorer, ModelParts(folder), log.emit)
    stage = ModelSelection(context=context, store=store, read_snapshot=log.snapshot, advise=advise)
    for _ in range(2):  # as after a crash
        stage.after_last_round(len(correct) - 1)
    log.close()
    report = report_data(log.snapshot())
    rounds = {int(load_version(folder, choice).model["w"][0]) for choice in (None, "best")}
    rounds |= {report[part]["round"] for part in ("final", "best", "quality")} | {report["gain"]["kept_round"]}
    assert rounds == {fold_rounds(folder / "events.jsonl").model_round}, "all views name the same model"
    return report


@pytest.mark.parametrize(
    ("correct", "ends_with_sums", "kept"),
    [
        ([320, 310, 312, 300, 305, 312], False, 0),
        ([320, 320], False, 0),
        ([320, 327], False, 0),  # one standard error is 8 examples
        ([320, 329], False, 1),
        ([320, 350, 340, 340, 340, 345], False, 1),
        ([320, 350, 345], True, 2),
        ([320, 350, 335], True, 1),
        ([320, 330, 325], True, 1),
    ],
)
def test_a_log_of_version_0_4_has_the_best_round_of_its_own_rule(tmp_path, correct, ends_with_sums, kept):
    log_run(tmp_path, correct, ends_with_sums=ends_with_sums)[1].close()
    assert load_version(tmp_path, "best").model["w"][0] == kept


@pytest.mark.parametrize(
    ("correct", "kept", "says"),
    [
        ([320, 321], 1, "round 1 replaces that of round 0"),
        ([320, 320], 1, "round 1 replaces that of round 0"),
        ([320, 319], 0, "`neurofed models r --use 1`"),
        ([320, 350, 350], 2, "80.0 % → 87.5 % (+7.5 points) on 400 held-out examples"),
        ([320, 355, 350], 1, "round 1 replaces that of round 0"),
        ([320, 340, 300, 300, 300, 300], 1, "round 1 replaces that of round 0"),
    ],
)
def test_the_best_round_must_score_at_least_as_well_as_round_0(tmp_path, correct, kept, says):
    plan = RunPlan(start="shipped", rounds=len(correct) - 1, choice="compared", choice_data="workers")
    report = end_run(tmp_path, correct, plan=plan)
    assert (report["final"]["round"], report["final"]["accuracy"]) == (kept, correct[kept] / 400)
    assert says in report["gain"]["text"]
    assert report["quality"]["selected"], "also if the last round wins"


@pytest.mark.slow
@pytest.mark.parametrize(("workers", "rounds", "trained"), [(3, 0, 0), (3, 1, 1), (1, 0, 5)])
def test_pretrained_trains_only_if_asked_or_without_sums(tmp_path, monkeypatch, workers, rounds, trained):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    folder, options = write_parts(tmp_path / "parts", write_image, [12]) / "worker-0", spec.default_spec()
    options.MergeFrom(RunSpec(workload="image-classification", preset="pretrained", workers=workers, rounds=rounds))
    backbone = write_tiny_resnet(tmp_path / "tiny.safetensors")
    options.settings.update(backbone=str(backbone), size="16", stages="2", data="folder", folder=str(folder))
    run = new_run(tmp_path / "run", options)
    grid = ObservedGrid(AppGrid(dict.fromkeys(range(2, 2 + workers), client_app.build_app())), run.log.emit)
    flower.set_identity(1, flower.SERVER_NODE_ID)
    run.train_with(lambda: run_app(run.services, grid, run.snapshot.spec, 1))

    assert run.snapshot.state == RunState.RUN_STATE_COMPLETED, run.snapshot.reason
    done = neurofed.open_run(run.folder)
    assert len(done.rounds) == done.report["rounds_planned"] == trained
    assert done.report["final"]["backbone_j"] > 0
    assert done.report["samples"]
    assert (done.gain is None) == (workers == 1)
    assert neurofed.evaluate(folder, run=done).accuracy > 0.5 or workers == 1
