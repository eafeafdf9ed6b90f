"""The preset `fine-tuned` on MSR Action3D, with one person on each of five real workers. It takes an hour of CPU.

The test clips choose nothing. By default, each worker holds out a tenth of its clips, which choose the model. A second
run holds nothing out, and its model also meets simulated disturbances and a continuous video.

The best worker alone may take as many steps as the five together. The clips of the other four people choose its model,
and stop it when it no longer improves. They also choose the candidates, in trials with a fifth of the steps. The trials
cannot tell close workers apart, so the one with the best test accuracy counts, which favours this baseline.

Attention is tried on two of the training people. --quick leaves all this out.
"""

from __future__ import annotations

import csv
import json
import shutil
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path

import numpy as np
from support.cameras import wait_for_port
from support.results import must
from support.testbed.processes import free_port

import neurofed
from benchmarks.pretrained.federation import describe_run, read_usage, run_in_processes, simulate
from benchmarks.real_video import clip_sets
from benchmarks.real_video.clip_sets import GESTURES, TOPICS
from benchmarks.real_video.disturbances import DISTURBANCES, Scenery, join_clips
from benchmarks.real_video.motion_twins import ATTENTION, PLAIN, RELU, train_alone, train_twin
from benchmarks.support.ledger import Ledger, Row, mean_of, subtract
from neurofed import metrics
from neurofed.api.trained_model import load_from_run
from workloads.own_data import OwnData, list_examples
from workloads.tclsta import WORKLOAD
from workloads.tclsta.fine_tuned.model import MotionClassifier
from workloads.tclsta.fine_tuned.task import MotionTask
from workloads.tclsta.fused.task import FusedTask
from workloads.training.parameters import load_state

LEAST_ACCURACY = 0.91
OURS, FROZEN = "fine-tuned", "pretrained"
WHOLE = "nothing held out"
ALONE, CONTINUOUS, CAMERA = "best worker alone", "continuous video", "camera"
VALIDATORS = ("person03", "person07")
_MOCK_CAMERA = Path(__file__).parents[2] / "examples/gesture_camera.py"
_CAMERA_ACTIONS = 8
_ENERGY_CLIPS = 20
_EVALUATIONS = 5
_TRIAL_MARGIN = 0.03
"""About one standard error of a trial's accuracy."""


def measure(ledger: Ledger, work: Path, seeds: Sequence[int], quick: bool) -> tuple[list[Row], list[Row]]:
    """Measure what the ledger does not have yet."""
    if quick:
        return [], []
    rows = [ledger.once(key, job, needed=True) for key, job in list_jobs(work, seeds)]
    return summarise([*rows, *measure_alone(ledger, GESTURES, work / "people", seeds)])


def measure_alone(ledger: Ledger, name: str, parts: Path, seeds: Sequence[int]) -> list[Row]:
    """The rows of the trials, of the other candidates, and of the best worker alone on the set `name`."""
    trials = {}
    for worker in sorted(parts.glob("worker-*")):
        key: Row = {"variant": f"trial of {worker.name}", "set": name, "seed": seeds[0]}
        trials[worker] = ledger.once(key, partial(_train_alone, worker, seeds[0], is_trial=True), needed=True)
    least = max(trial["validation_accuracy"] for trial in trials.values()) - _TRIAL_MARGIN
    candidates = []
    for worker in (worker for worker, trial in trials.items() if trial["validation_accuracy"] >= least):
        keys = [{"variant": f"{worker.name} alone", "set": name, "seed": seed} for seed in seeds]
        jobs = [partial(_train_alone, worker, seed) for seed in seeds]
        candidates.append([ledger.once(key, job, needed=True) for key, job in zip(keys, jobs, strict=True)])
    candidates.sort(key=lambda rows: sum(row["accuracy"] for row in rows))
    best = [{**row, "variant": ALONE} for row in candidates.pop()]
    return [*trials.values(), *(row for rows in candidates for row in rows), *best]


def list_jobs(work: Path, seeds: Sequence[int]) -> Iterator[tuple[Row, Callable[[], Row]]]:
    """The key of each row, and the function that measures it."""
    clips = clip_sets.unpack(GESTURES, work)
    parts = clip_sets.give_each_person_a_worker(clips, work / "people")
    validation = clip_sets.give_each_person_a_worker(clips, work / "three people", VALIDATORS)
    for seed in seeds:
        run = work / "runs" / f"gestures-{seed}"
        default_run = run.with_name(f"gestures-default-{seed}")
        jobs = {
            OURS: partial(_train, parts, seed, default_run),
            WHOLE: partial(_train, _hold_out_nothing(parts), seed, run),
            **{name: partial(_score_disturbed, name, run, work) for name in DISTURBANCES},
            CONTINUOUS: partial(find_actions, run, work),
            RELU: partial(_train_twin, RELU, parts, seed),
        }
        if seed == seeds[0]:
            jobs[FROZEN] = partial(_train_frozen, parts, work / "run")  # its sums do not depend on the seed
            jobs[CAMERA] = partial(_watch_camera, default_run, clips / "test")
            for twin in (PLAIN, ATTENTION):
                jobs[f"{twin}, on validation"] = partial(_train_twin, twin, validation, seed)
        for variant, job in jobs.items():
            yield {"variant": variant, "set": GESTURES, "seed": seed}, job


def _hold_out_nothing(parts: Path) -> Path:
    """The same parts, with an empty folder `test` on each worker."""
    target = parts.with_name(f"{parts.name}, {WHOLE}")
    shutil.rmtree(target, ignore_errors=True)
    shutil.copytree(parts / "test", target / "test", symlinks=True)
    for worker in parts.glob("worker-*"):
        shutil.copytree(worker, target / worker.name / "train", symlinks=True)
        (target / worker.name / "test").mkdir()
    return target


def open_model(run: Path) -> tuple[MotionTask, MotionClassifier]:
    """The task and the model of a finished run."""
    trained = load_from_run(run.name, run.parent)
    task = (FusedTask if trained.settings.frozen_backbone else MotionTask)(trained.settings, 0)
    model = task.build_model().eval()
    load_state(model, trained.weights)
    return task, model


def hold_out_all(task: MotionTask, folder: Path) -> None:
    """Make all clips of a folder the task's test set. They are cached, unlike those of `neurofed evaluate`."""
    examples = list_examples(folder, task.settings.takes)
    task.use_own_data(OwnData(folder, [example._replace(held_out=True) for example in examples]))


def score_folder(task: MotionTask, model: MotionClassifier, folder: Path) -> Row:
    """The accuracy on all clips of a folder."""
    hold_out_all(task, folder)
    return {"accuracy": task.evaluate(model)[metrics.ACCURACY]}


def _train(parts: Path, seed: int, run: Path) -> Row:
    row = run_in_processes(describe_run(OURS, seed, {}, WORKLOAD.name), parts, keep=run)
    report = neurofed.open_run(run).report
    choice = {"round_0": report["initial"][metrics.ACCURACY], "kept_round": report["gain"]["kept_round"]}
    return {**row, **choice, **_measure_energy(run, parts)}


def _train_frozen(parts: Path, run: Path) -> Row:
    report = simulate(describe_run(FROZEN, 0, {}, WORKLOAD.name), parts, run).report
    return {"accuracy": report["final"]["accuracy"], **_measure_energy(run, parts)}


def _measure_energy(run: Path, parts: Path) -> Row:
    files = sorted((parts / "test").rglob("*.mp4"))
    predictions = neurofed.predict(files[:: len(files) // _ENERGY_CLIPS], run=run)
    return {"prediction_j_modelled": statistics.mean(prediction.energy_j for prediction in predictions)}


def _list_classes(parts: Path) -> dict[str, str]:
    return {"classes": ",".join(sorted({folder.name for folder in parts.glob("*/*/")}))}


def _train_twin(variant: str, parts: Path, seed: int) -> Row:
    settings = WORKLOAD.settings(OURS, _list_classes(parts))
    return score_folder(MotionTask(settings, seed), train_twin(variant, settings, parts, seed), parts / "test")


def _train_alone(worker: Path, seed: int, *, is_trial: bool = False) -> Row:
    """A trial has the worker's own steps, and does not see the test clips."""
    parts = worker.parent
    preset = WORKLOAD.settings(OURS, _list_classes(parts))
    clips = {folder: list_examples(folder, preset.takes) for folder in sorted(parts.glob("worker-*"))}
    rounds = preset.rounds if is_trial else preset.rounds * sum(map(len, clips.values())) // len(clips[worker])
    settings = WORKLOAD.settings(OURS, {**_list_classes(parts), "rounds": str(rounds)})
    others = [
        example._replace(path=f"{folder.name}/{example.path}", held_out=True)
        for folder, examples in clips.items()
        for example in examples
        if folder != worker
    ]
    validator = MotionTask(settings, seed)
    validator.use_own_data(OwnData(parts, others))
    accuracies = []

    def validate(model: MotionClassifier) -> list[float]:
        scores = validator.evaluate(model)
        accuracies.append(scores[metrics.ACCURACY])
        return [scores[metrics.ACCURACY], -scores[metrics.LOSS]]

    model = train_alone(settings, worker, seed, validate, 1 if is_trial else _EVALUATIONS)
    if is_trial:
        return {"validation_accuracy": max(accuracies)}
    return {
        **score_folder(MotionTask(settings, seed), model, parts / "test"),
        "validation_curve": accuracies,
        "equal_steps": True,
    }


def _create_scenery(work: Path) -> Scenery:
    """It has only test clips. The remedies were chosen with the backgrounds and the people of the training clips."""
    backgrounds = sorted((clip_sets.unpack(TOPICS, work) / "test").rglob("*.mp4"))
    gestures = sorted((work / GESTURES / "test").rglob("*.mp4"))
    joggers = [file for file in gestures if file.parts[-3] == "jogging"]
    return Scenery(backgrounds, joggers, gestures, np.random.default_rng(0))


def _score_disturbed(name: str, run: Path, work: Path) -> Row:
    folder = work / "disturbed" / name
    if not folder.exists():
        scenery = _create_scenery(work)
        unfinished = folder.with_suffix(".partial")
        for file in scenery.gestures:
            DISTURBANCES[name].write(file, unfinished.joinpath(*file.parts[-3:]), scenery)
        unfinished.rename(folder)
    return score_folder(*open_model(run), folder)


def find_actions(run: Path, work: Path, slowness: int = 1) -> Row:
    """Scores of the actions that a run finds in the joined test clips of `work`. `slowness` lengthens the pauses."""
    table = work / "continuous/labels.csv"
    if not table.exists():
        scenery = Scenery((), (), sorted((work / GESTURES / "test").rglob("*.mp4")), np.random.default_rng(0))
        lines: list[Sequence[object]] = [("file", "start", "end", "label")]
        for person in sorted({file.parent.name for file in scenery.gestures}):
            files = [file for file in scenery.gestures if file.parent.name == person]
            files = [files[index] for index in scenery.rng.permutation(len(files))]
            ranges = join_clips(files, table.with_name(f"{person}.mp4"), scenery, slowness)
            lines += [(f"{person}.mp4", *times, file.parts[-3]) for file, times in zip(files, ranges, strict=True)]
        with table.open("w", newline="") as stream:
            csv.writer(stream).writerows(lines)
    return dict(neurofed.evaluate(table.parent, run=run).to_json()["actions"])


def _watch_camera(run: Path, clips: Path) -> Row:
    """The CPU time of `neurofed predict`, from its first answer on. The mock camera is another process."""
    port = free_port()
    command = [sys.executable, "-m", "neurofed", "predict", f"http://127.0.0.1:{port}/", "--run", str(run), "--json"]
    processes = [subprocess.Popen([sys.executable, _MOCK_CAMERA, clips, str(port)], stdout=subprocess.DEVNULL)]
    try:
        wait_for_port(port)
        processes.append(watcher := subprocess.Popen(command, stdout=subprocess.PIPE))
        marks = [
            (time.monotonic(), read_usage(watcher.pid)[0], json.loads(line)["delay_s"])
            for _, line in zip(range(1 + _CAMERA_ACTIONS), watcher.stdout or (), strict=False)
        ]
    finally:
        for process in processes:
            process.kill()
            process.communicate()
    times_s, cpu_s, delays_s = zip(*marks, strict=True)
    return {"cores": (cpu_s[-1] - cpu_s[0]) / (times_s[-1] - times_s[0]), "delay_s": statistics.median(delays_s)}


def summarise(rows: Sequence[Row]) -> tuple[list[Row], list[Row]]:
    """The rows after their means over the seeds, and the targets."""
    mean = partial(mean_of, rows)
    variants = [row["variant"] for row in rows if "accuracy" in row]
    means = [
        {"gestures": variant, "set": GESTURES, "seeds": variants.count(variant), "accuracy": mean(variant)}
        for variant in dict.fromkeys(variants)
    ]
    ours_j, frozen_j = (mean(variant, "prediction_j_modelled") for variant in (OURS, FROZEN))
    name = f"{GESTURES}, {OURS}"
    targets = [
        must(f"{name}, accuracy", mean(OURS), ">=", LEAST_ACCURACY),
        must(f"{name}, loss by what is held out", subtract(mean(WHOLE), mean(OURS)), "<=", 0.01),
        must(f"{name}, CPU seconds of all processes", mean(OURS, "run_cpu_s"), "<=", 300.0),
        must(f"{name}, minus its round 0", subtract(mean(OURS), mean(OURS, "round_0")), ">=", 0.03),
        must(f"{name}, minus the best worker alone", subtract(mean(OURS), mean(ALONE)), ">=", 0.08),
        must(f"{name}, F1 of the actions in a continuous video", mean(CONTINUOUS, "f1"), ">=", 0.8),
        must(f"{name}, modelled energy over {FROZEN}", ours_j and frozen_j and ours_j / frozen_j, "<=", 0.03),
        must(f"{name}, cores for a camera", mean(CAMERA, "cores"), "<=", 0.25),
        must(f"{name}, a worker's peak memory in MiB", mean(OURS, "worker_peak_mib"), "<=", 500.0),
    ]
    for kind, disturbance in DISTURBANCES.items():
        targets.append(must(f"{name}, loss by {kind}", subtract(mean(WHOLE), mean(kind)), "<=", disturbance.most_loss))
    return [*means, *rows], targets
