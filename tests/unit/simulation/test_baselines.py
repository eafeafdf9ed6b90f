"""`--baselines`: each worker alone and one model on all data, against the federation."""

import json
import shutil
from pathlib import Path

import pytest
from click.testing import CliRunner
from support.folders import write_folder, write_image, write_parts
from support.linear_plugin import WORKLOAD

import neurofed
from neuro_engine.core_group import CoreGroup
from neurofed.cli import cli
from neurofed.errors import ConfigError, RunStateError, StoppedError, UnknownNameError
from neurofed.events.log import EventLog, fold_log
from neurofed.local_fleet import LocalData
from neurofed.options import spec
from neurofed.report.baselines import summarize_baselines
from neurofed.simulation import run as simulation
from neurofed.simulation.baselines import plan, train_baselines
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import BaselineEvaluated, BaselinesPlanned, Snapshot
from worker.trainer import Trainer
from workloads import registry
from workloads.image_classification.task import ImageClassification

IMAGES = {"workload.size": 8, "workload.batch_size": 4}
CLIPS = {"workload.train_clips": 12, "workload.test_clips": 4, "workload.frames": 2, "workload.local_epochs": 1}
COMMAND = ["simulate", "--processes", "1", "--preset", "tiny", *(f"--set={k}={v}" for k, v in CLIPS.items())]


@pytest.fixture(autouse=True)
def in_own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def trained(monkeypatch):
    """The partition and the round of each training. The one at index `stop_at` is interrupted."""
    calls, train = type("Calls", (list,), {"stop_at": None})(), Trainer.train

    def record(self, arrays, partition, partitions, round_number, *arguments, **options):
        if len(calls) == calls.stop_at:
            calls.stop_at = None
            raise StoppedError("stopped")
        calls.append((partition, partitions, round_number))
        return train(self, arrays, partition, partitions, round_number, *arguments, **options)

    monkeypatch.setattr(Trainer, "train", record)
    return calls


def federate(name, data=None, **options):
    chosen = (
        {"workload": "image-classification", "settings": IMAGES, "data": data.name} if data else {"settings": CLIPS}
    )
    run_spec = neurofed.run_spec(**{"preset": "tiny", "workers": 2, "rounds": 3, **chosen, **options})
    options = simulation.SimulationOptions(1, [spec.DEFAULT_CHIP])
    simulation.train(simulation.begin(Path("runs", name), run_spec, options, data), options, data=data)
    return Path("runs", name)


def read_models(folder):
    return {model["name"]: model for model in neurofed.open_run(folder).report["baselines"]["models"]}


@pytest.mark.slow
@pytest.mark.parametrize("more", [{}, {"replay": 4, "late_layers": 1, "warm_up": 1, "initial": "first@best"}])
def test_a_worker_alone_is_a_federation_of_one(more):
    if more:
        federate("first", workers=1, rounds=2, seed=1)
    train_baselines(folder := federate("one", workers=1, **more))
    losses = [model["metrics"]["loss"] for model in read_models(folder).values()]
    assert losses == pytest.approx([neurofed.open_run(folder).metrics["loss"]] * 3, rel=1e-4)


@pytest.mark.slow
@pytest.mark.parametrize("test_data", [False, True])
def test_a_worker_alone_sees_only_its_folder_and_the_pooled_model_all(test_data, monkeypatch):
    parts = write_parts(Path("parts"), write_image, [16, 16])
    shutil.rmtree(parts / "worker-0/train/right")
    shutil.rmtree(parts / "worker-1/train/left")
    if test_data:
        write_folder(parts / "test", write_image, 2, 6, seed=9)
    data, labels, step = LocalData("camera", parts), [], CoreGroup.train_step
    folder = federate("r", data, rounds=1, settings={**IMAGES, "workload.local_epochs": 1})

    def record(self, inputs, targets, *others):
        labels.extend(targets.tolist())
        return step(self, inputs, targets, *others)

    monkeypatch.setattr(CoreGroup, "train_step", record)
    train_baselines(folder, data)
    assert (sorted(labels[:16]), labels[16:]) == ([0] * 8 + [1] * 8, [0] * 16 + [1] * 16)
    assert labels[:16] not in (sorted(labels[:16]), sorted(labels[:16])[::-1]), "the pooled examples are shuffled"
    models = read_models(folder)
    assert models["federated"]["metrics"]["loss"] == neurofed.open_run(folder).metrics["loss"]
    assert models["federated"]["score"] == neurofed.open_run(folder).accuracy
    assert models["pooled"]["steps"] == models["worker-0"]["steps"] == 4
    assert "Federated, alone and pooled" in (folder / "report.html").read_text()
    assert not (folder / "baselines").exists()


@pytest.mark.slow
def test_each_worker_scores_the_federation_with_its_personal_layers(monkeypatch):
    monkeypatch.setattr(ImageClassification, "personal", ImageClassification.head_names)
    data = LocalData("camera", write_parts(Path("parts"), write_image, [4, 6]))
    Path("parts/worker-0").rename("parts/worker-2")  # as `data split --first 1` counts
    train_baselines(folder := federate("r", data, rounds=2), data)
    assert read_models(folder)["federated"]["metrics"]["loss"] == neurofed.open_run(folder).metrics["loss"]


@pytest.mark.slow
def test_a_stopped_baseline_repeats_no_round_and_ends_with_the_same_scores(trained):
    whole = federate("whole", replay=3)
    cut = shutil.copytree(whole, whole.with_name("cut"))
    trained.clear()
    train_baselines(whole)
    expected = list(trained)
    trained.clear()
    trained.stop_at = 4
    with pytest.raises(StoppedError):
        train_baselines(cut)
    stopped = json.loads((cut / "report.json").read_text())["baselines"]
    assert (stopped["complete"], stopped["best_alone"]) == (False, None)
    assert "--resume" in stopped["verdict"]
    for _ in range(2):
        train_baselines(cut)
    assert trained == expected
    assert read_models(cut) == read_models(whole)


@pytest.mark.slow
def test_baselines_of_version_0_5_stay_if_they_are_complete_and_else_start_again(trained, monkeypatch):
    monkeypatch.setattr(plan, "MAX_ALONE", 2)
    folder = federate("r", workers=3, rounds=2)
    with EventLog(folder / "events.jsonl") as log:
        log.emit(BaselinesPlanned(steps={"pooled": 1}))
        log.emit(BaselineEvaluated(name="pooled", round=2, metrics={"accuracy": 0.123}, steps=1))
    trained.clear()
    train_baselines(folder)
    assert not trained

    (folder / "baselines").mkdir()
    train_baselines(folder)
    baselines = neurofed.open_run(folder).report["baselines"]
    assert (baselines["complete"], baselines["equal_steps"]) == (True, True)
    assert "the 2 busiest of 3 workers" in baselines["verdict"]
    assert len(trained) == 3 * 2, "the pooled model and two workers train both rounds"
    assert "0.123" not in str(baselines)


@pytest.mark.slow
@pytest.mark.parametrize(("settings", "rounds"), [({"learns_wrong": True}, 4), ({"starts_wrong": True}, 8)])
def test_a_baseline_trains_until_it_stops_improving_and_keeps_its_best_model(trained, settings, rounds):
    data = LocalData("c", write_parts(Path("parts"), write_image, [8, 8], test_data=True))
    changed = {f"workload.{key}": value for key, value in {**settings, "has_trained_start": True}.items()}
    with registry.provide(WORKLOAD):
        folder = federate("r", data, workload="colours", preset="small", rounds=8, settings=changed)
        trained.clear()
        train_baselines(folder, data)
        models = read_models(folder)
    assert [number for *_, number in trained] == [*range(1, rounds + 1)] * 3
    assert [model["score"] for model in models.values()] == [1] * 4
    assert models["worker-0"]["steps"] == models["federated"]["steps"] * rounds // 8


@pytest.mark.parametrize(
    ("score", "values", "verdict"),
    [
        (
            "accuracy",
            (0.9, 0.92, 0.5, 0.7),
            "The federation (accuracy 90.0 %) beats the best worker alone (b, 70.0 %) by 20.0 points, and is 2.0 "
            "points behind pooled training (92.0 %).",
        ),
        (
            "accuracy",
            (0.9, 0.9, 0.91, 0.7),
            "loses to the best worker alone (a, 91.0 %) by 1.0 points, which is within",
        ),
        ("loss", (0.2, 0.3, 0.5, 0.4), "beats the best worker alone (b, 0.400) by 0.200, and is 0.100 ahead of pooled"),
        ("psnr-db", (30, 30, float("nan"), 30), "only equals the best worker alone (b, 30.00 dB), and equals pooled"),
    ],
)
def test_the_verdict_is_one_sentence(score, values, verdict):
    snapshot = Snapshot(
        spec=RunSpec(workers=2, rounds=1),
        baselines=BaselinesPlanned(steps={"pooled": 2, "a": 2, "b": 2}, equal_steps=True),
    )
    for name, value in zip(("federated", "pooled", "a", "b"), values, strict=True):
        scores = {score: value, "accuracy/low": 0.85, "accuracy/high": 0.95}
        snapshot.baseline_scores.append(BaselineEvaluated(name=name, round=1, metrics=scores))
    summary = summarize_baselines(snapshot)
    assert verdict in summary["verdict"]
    assert summary["beats_best_alone"] == ("beats" in verdict)


@pytest.mark.slow
def test_a_resumed_simulation_remembers_the_option(trained):
    trained.stop_at = 1
    runner = CliRunner()
    assert runner.invoke(cli, [*COMMAND, "--clients", "2", "--rounds", "1", "--run-id", "r", "--baselines"]).exit_code
    assert not fold_log(Path("runs/r/events.jsonl")).HasField("baselines")
    done = runner.invoke(cli, ["simulate", "--resume", "r", "--processes", "1"])
    assert done.exit_code == 0, done.output
    assert neurofed.open_run("r").report["baselines"]["verdict"] in done.stdout.splitlines()
    assert "baselines 100 %: worker-1 alone, round 1/1, accuracy" in done.stderr


@pytest.mark.slow
def test_python_adds_baselines_to_a_run_in_other_processes(monkeypatch):
    monkeypatch.setattr("os.sched_getaffinity", lambda _: {0})
    here = federate("here", rounds=2)
    there = shutil.copytree(here, here.with_name("there"))
    train_baselines(here)
    assert neurofed.run(resume=there, baselines=True, progress=False).report["baselines"]["complete"]
    assert read_models(there) == read_models(here)


def test_what_has_no_baselines_is_refused():
    def refusal(*arguments):
        return CliRunner().invoke(cli, arguments).exception

    assert "data that stay the same" in str(refusal("run", "--baselines", "--every-s", "60"))
    shifted = ("--workload", "super-resolution", "--set", "workload.degradation=shifted")
    assert "cannot pool" in str(refusal("simulate", "--baselines", *shifted))
    Path("run.toml").write_text("baselines = true\nevery-s = 60.0\n")
    assert "data that stay the same" in str(refusal("run", "run.toml"))
    assert isinstance(refusal("submit", "run.toml"), UnknownNameError)
    options = simulation.SimulationOptions(1, [spec.DEFAULT_CHIP])
    simulation.begin(Path("runs/new"), neurofed.run_spec(preset="tiny"), options).log.close()
    with pytest.raises(RunStateError, match="completed run"):
        train_baselines(Path("runs/new"))


@pytest.mark.slow
def test_baselines_do_not_start_from_another_model_than_the_run():
    federate("first", workers=1, rounds=2)
    folder = federate("r", workers=1, rounds=1, initial="first")
    CliRunner().invoke(cli, ["models", "first", "--use", "1"])
    with pytest.raises(ConfigError, match="did not start from the weights of first after round 1"):
        train_baselines(folder)
