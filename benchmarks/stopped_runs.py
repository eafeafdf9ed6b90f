"""The model that users get from a run that ends early, on blood cells with two classes a worker and on loose gestures.

Each seed has one short run of five simulated workers on a subset. Its folder is copied after each round, which is what
a stop or a crash leaves of such a run. `neurofed.evaluate` then scores each copy's default model on the test data.
`lowest_unfinished` is the run's own test score of its worst round before the last sums.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterable
from functools import partial
from pathlib import Path

import numpy as np
from support.results import finish, must

import neurofed
from benchmarks.pretrained.federation import describe_run, open_work_folder, write_tiny_backbone
from benchmarks.pretrained.photos import PhotoSet
from benchmarks.real_video import clip_sets, loose_sets
from benchmarks.support.ledger import Ledger, Row, make_parser
from neurofed.local_fleet import LocalData
from neurofed.simulation import run as simulation
from neurofed.transport.tensors import model_digest
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import Event
from server.stored_run import StoredRun

ROUNDS, _GESTURES = 3, 4
_IMAGES = {"train": 500, "test": 200}


def _draw(paths: list[Path], count: int, seed: int) -> list[Path]:
    return [paths[index] for index in np.random.default_rng(seed).permutation(len(paths))[:count]]


def _link_subset(files: Iterable[Path], source: Path, target: Path) -> Path:
    for file in files:
        link = target / file.relative_to(source)
        link.parent.mkdir(parents=True, exist_ok=True)
        link.hardlink_to(file)
    return target


def measure_cells(work: Path, seed: int, *, quick: bool) -> Row:
    """The preset `fine-tuned`."""
    source = PhotoSet.unpack("digits" if quick else "blood", work).folder
    chosen = []
    for split, count in _IMAGES.items():
        files = sorted(source.glob(f"{split}/*/*"))
        chosen += _draw(files, count, seed)
    parts = PhotoSet(_link_subset(chosen, source, work / f"cells-{seed}")).split(seed, "two classes a worker")
    tiny = {"backbone": write_tiny_backbone(work), "size": "16"} if quick else {}
    return _score_stops(describe_run("fine-tuned", seed, tiny), parts)


def choose_gestures(work: Path, seed: int) -> Path:
    """Four of six loose gestures that each person has. Training clips get pauses of up to four seconds at each end."""
    subset = work / f"gestures-{seed}"
    shutil.rmtree(subset, ignore_errors=True)
    source = loose_sets.splice(clip_sets.GESTURES, work, 0) / loose_sets.LOOSE
    for folder in _draw(sorted(source.glob("train/*"))[1::2], _GESTURES, seed):
        for file in folder.glob("*/*"):
            loose_sets.link_with_pauses(file, subset / file.relative_to(source), (0, 4))
        shutil.copytree(source / "test" / folder.name, subset / "test" / folder.name, copy_function=os.symlink)
    return subset


def score(folder: Path, run: Path) -> float:
    """The accuracy of a run's default model on all files."""
    found = neurofed.evaluate(folder, run=run)
    if found.left_out or found.scores is None:
        raise RuntimeError(f"some files have no answer: {found.left_out}")
    return found.scores.accuracy


def measure_gestures(work: Path, seed: int) -> Row:
    """The preset `loose`."""
    parts = clip_sets.give_each_person_a_worker(choose_gestures(work, seed), work / f"people-{seed}")
    return _score_stops(describe_run("loose", seed, {}, "tclsta"), parts)


def _score_stops(spec: RunSpec, parts: Path) -> Row:
    spec.rounds = ROUNDS
    runs = parts.with_name(f"runs of {parts.name}")
    shutil.rmtree(runs, ignore_errors=True)
    data = LocalData(spec.data, parts)
    options = simulation.SimulationOptions(spec.workers, (spec.chip,))
    run = simulation.begin(runs / f"after-{ROUNDS}", spec, options, data)

    def copy_folder(event: Event) -> None:
        if event.HasField("round_started"):
            shutil.copytree(run.folder, runs / f"after-{event.round_started.round - 1}")

    run.log.subscribe(copy_folder)
    simulation.train(run, options, data=data, own_process=False)
    by_digest = {}
    accuracies = []
    for folder in (runs / f"after-{number}" for number in range(ROUNDS + 1)):
        digest = model_digest(StoredRun(folder).load_checkpoint().model)
        if digest not in by_digest:
            by_digest[digest] = score(parts / "test", folder)
        accuracies.append(by_digest[digest])
    return {
        "round_0": accuracies[0],
        "lowest_unfinished": min(view.metrics["accuracy"] for view in run.snapshot.rounds if view.unfinished),
        "lowest_stopped": min(accuracies[1:-1]),
        "completed": accuracies[-1],
    }


def main() -> None:
    """Run the benchmark."""
    options = make_parser(__doc__).parse_args()
    seeds = (0,) if options.quick else (0, 1, 2)
    jobs = {"skewed blood cells": partial(measure_cells, quick=options.quick)}
    if not options.quick:
        jobs["loose gestures"] = partial(measure_gestures)
    ledger = Ledger.open(options.keep)
    rows, musts = [], []
    with open_work_folder(options.keep) as work:
        for name, job in jobs.items():
            found = [ledger.once({"variant": name, "seed": seed}, partial(job, work, seed)) for seed in seeds]
            loss = max(row["round_0"] - row["lowest_stopped"] for row in found)
            musts.append(must(f"{name}, stopped after any round: points below round 0", 100 * loss, "<=", 2))
            rows += found
    finish("stopped_runs", options, seeds, rows, musts)


if __name__ == "__main__":
    main()
