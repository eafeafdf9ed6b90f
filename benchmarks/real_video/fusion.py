"""The preset `fused` on five sets, in simulated runs of five workers. It takes about 90 CPU minutes.

A fused model contains those of `fine-tuned` and of `pretrained`, so one run scores all three. Their scores on
validation clips choose the preset of `run --data`. These are the workers' held-out clips; for MSR Action3D, whose
workers hold nothing out, they are two of the training people, in a run of the other three.

The test clips choose the best worker alone by its round 0, which favours this baseline. It then trains with as many
steps as the five together, and the better of its first and its final model counts. On the films, it has one seed.
"""

from __future__ import annotations

import shutil
import statistics
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import cast

import torch
from support.datasets import split_with_links
from support.results import must

from benchmarks.pretrained.federation import describe_run, simulate, write_tiny_backbone
from benchmarks.pretrained.photos import WORKERS
from benchmarks.real_video import clip_sets
from benchmarks.real_video.clip_sets import ACTIONS, DIGITS, EXERCISES, FILMS, GESTURES, TOPICS
from benchmarks.real_video.gestures import ALONE, FROZEN, OURS, VALIDATORS, hold_out_all, open_model
from benchmarks.real_video.recordings import split_exercises
from benchmarks.support.ledger import Ledger, Row, mean_of
from workloads import registry
from workloads.own_data import OwnData, list_examples
from workloads.tclsta import WORKLOAD
from workloads.tclsta.fine_tuned.model import MotionClassifier
from workloads.tclsta.fused.model import FusedClassifier

FUSED = "fused"
_VALIDATION = f"{GESTURES}, three people"
LEAST_ACCURACY = {GESTURES: 0.9, EXERCISES: 0.82, FILMS: 0.68, ACTIONS: 0.96, TOPICS: 0.77}


def measure(ledger: Ledger, work: Path, seeds: Sequence[int], quick: bool) -> tuple[list[Row], list[Row]]:
    """Measure what the ledger does not have yet."""
    if quick:
        settings = {"backbone": write_tiny_backbone(work), "frozen_backbone": "hog", "size": "16", "rounds": "1"}
        return [
            {"variant": FUSED, "set": DIGITS, **_train(split_clips(DIGITS, work, 0), 0, work / "run", settings)}
        ], []
    return summarise([ledger.once(key, job, needed=True) for key, job in list_jobs(work, seeds)])


def list_jobs(work: Path, seeds: Sequence[int]) -> list[tuple[Row, Callable[[], Row]]]:
    """The key of each row, and its function. All splits come first, because they would empty the caches."""
    runs = [(_VALIDATION, seeds[0]), *((name, seed) for seed in seeds for name in LEAST_ACCURACY)]
    jobs = [create_job(name, work, seed) for name, seed in runs]
    for name, seed in [*((EXERCISES, seed) for seed in seeds), (FILMS, seeds[0])]:
        job = partial(_train_best_alone, split_clips(name, work, seed), seed, work)
        jobs.append(({"variant": ALONE, "set": name, "seed": seed}, job))
    return jobs


def create_job(name: str, work: Path, seed: int) -> tuple[Row, Callable[[], Row]]:
    """The key and the function of the preset's row on one set."""
    train = partial(_train, split_clips(name, work, seed), seed, work / "run", {})
    return {"variant": FUSED, "set": name, "seed": seed}, train


def split_clips(name: str, work: Path, seed: int) -> Path:
    """The workers' parts of a set."""
    if name == _VALIDATION:
        return clip_sets.give_each_person_a_worker(clip_sets.unpack(GESTURES, work), work / "three people", VALIDATORS)
    if name == EXERCISES:
        return split_exercises(work, seed)
    folder = clip_sets.unpack(name, work)
    if name == GESTURES:
        return clip_sets.give_each_person_a_worker(folder, work / "people")
    return split_with_links(folder, work / f"{name}, {seed}", f"--workers={WORKERS}", f"--seed={seed}")


def _train(parts: Path, seed: int, folder: Path, settings: Mapping[str, str]) -> Row:
    workers = sorted(parts.glob("worker-*"))
    run = describe_run(FUSED, seed, settings, WORKLOAD.name)
    run.workers = len(workers)
    report = simulate(run, parts, folder).report
    task, model = open_model(folder)
    fused = cast(FusedClassifier, model)
    hits = defaultdict[str, list[bool]](list)
    for owner in (*workers, parts / "test"):
        if owner in workers:
            task.use_own_data(OwnData(owner, list_examples(owner, task.settings.takes)))
        else:
            hold_out_all(task, owner)
        for batch in task.test_batches():
            for preset, logits in _compute_logits(fused, batch.inputs):
                hits[f"held_out_{preset}" if owner in workers else preset] += (
                    logits.argmax(1) == batch.targets
                ).tolist()
    return {
        "accuracy": report["final"]["accuracy"],
        "round_0": report["initial"]["accuracy"],
        **{name: statistics.fmean(values) for name, values in hits.items()},
        "held_out_clips": len(hits[f"held_out_{FUSED}"]),
        "motion_weight": float(fused.stream_weights[0] / fused.stream_weights.sum()),
    }


def train_alone(preset: str, seed: int, work: Path, worker: Path, rounds: int, **settings: str) -> Row:
    """The report of a run of one worker, with the test clips beside its folder."""
    alone = work / "alone"
    shutil.rmtree(alone, ignore_errors=True)
    shutil.copytree(worker, alone / "worker-0", symlinks=True)
    shutil.copytree(worker.with_name("test"), alone / "test", symlinks=True)
    run = describe_run(preset, seed, {**settings, "rounds": str(rounds)}, WORKLOAD.name)
    run.workers = 1
    return simulate(run, alone, work / "run").report


def _train_best_alone(parts: Path, seed: int, work: Path) -> Row:
    train = partial(train_alone, FUSED, seed, work)
    first = {worker: train(worker, 1)["initial"]["accuracy"] for worker in sorted(parts.glob("worker-*"))}
    best = max(first, key=first.__getitem__)
    rounds = WORKLOAD.settings(FUSED, {}).rounds * len(first)
    final = train(best, rounds)["final"]["accuracy"]
    return {"accuracy": max(first[best], final), "round_0": first[best], "equal_steps": True}


@torch.no_grad()
def _compute_logits(model: FusedClassifier, inputs: torch.Tensor) -> Iterator[tuple[str, torch.Tensor]]:
    views, summaries = model.split_input(inputs)
    yield FUSED, model(inputs)
    yield OURS, MotionClassifier.classify(model, views)[0]
    yield FROZEN, model.compute_frozen_logits(model.linear(summaries[0].split(model.summary_sizes, 1)))


def summarise(rows: Sequence[Row]) -> tuple[list[Row], list[Row]]:
    """The rows after their means over the seeds, and the targets."""

    def mean(name: str, figure: str, variant: str = FUSED) -> float | None:
        return mean_of([row for row in rows if row["set"] == name], variant, figure)

    means: list[Row] = []
    targets = []
    for name, least in LEAST_ACCURACY.items():
        figures = {figure: mean(name, figure) for figure in ("accuracy", "round_0", FUSED, OURS, FROZEN)}
        seeds = sum((row["set"], row["variant"]) == (name, FUSED) for row in rows)
        means.append({"fusion_on": name, "seeds": seeds, **figures, "best_alone": mean(name, "accuracy", ALONE)})
        targets.append(must(f"{name}, {FUSED}, accuracy", figures["accuracy"], ">=", least))
    validation = {}
    for preset in (FUSED, OURS, FROZEN):
        scores = [mean(_VALIDATION, preset), *(mean(name, f"held_out_{preset}") for name in (FILMS, ACTIONS, TOPICS))]
        if None not in scores:
            validation[preset] = statistics.mean(cast(list[float], scores))
    lead = validation[registry.suggest_preset(WORKLOAD, "clips")] - max(validation.values()) if validation else None
    targets.append(must("the preset of `run --data` minus the best one, on validation clips", lead, ">=", 0.0))
    return [*means, {"fusion_on": "validation clips, mean of the sets", **validation}, *rows], targets
