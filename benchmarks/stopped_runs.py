"""The model that users get from a run that ends early, on blood cells with two classes a worker and on loose gestures.

Each seed has one short run of five simulated workers on a subset. Its folder is copied after each round, which is what
a stop or a crash leaves of such a run. `neurofed.evaluate` then scores each copy's default model on the test data.
`lowest_unfinished` is the run's own test score of its worst round before the last sums.
"""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Iterable
from functools import partial
from pathlib import Path

import numpy as np
from support.results import finish, must

import neurofed
from benchmarks.pretrained.federation import describe_run, write_tiny_backbone
from benchmarks.pretrained.photos import PhotoSet
from benchmarks.real_video import clip_sets, loose_sets
from benchmarks.support.ledger import Ledger, Row, make_parser
from neurofed.local_fleet import LocalData
from neurofed.simulation import run as simulation
from neurofed.transport.tensors import model_digest
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import Event
from server.stored_run import StoredRun

_ROUNDS, _GESTURES = 3, 4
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


def measure_gestures(work: Path, seed: int) -> Row:
    """The preset `loose`. The seed chooses the gestures."""
    source = loose_sets.splice(clip_sets.GESTURES, work, 0) / loose_sets.LOOSE
    classes = [path.name for path in _draw(sorted(source.glob("train/*")), _GESTURES, seed)]
    files = [file for name in classes for file in source.glob(f"*/{name}/*/*")]
    subset = _link_subset(files, source, work / f"gestures-{seed}")
    parts = clip_sets.give_each_person_a_worker(subset, work / f"people-{seed}")
    return _score_stops(describe_run("loose", seed, {}, "tclsta"), parts)


def _score_stops(spec: RunSpec, parts: Path) -> Row:
    spec.rounds = _ROUNDS
    runs = parts.with_name(f"runs of {parts.name}")
    data = LocalData(spec.data, parts)
    options = simulation.SimulationOptions(spec.workers, (spec.chip,))
    run = simulation.begin(runs / f"after-{_ROUNDS}", spec, options, data)

    def copy_folder(event: Event) -> None:
        if event.HasField("round_started"):
            shutil.copytree(run.folder, runs / f"after-{event.round_started.round - 1}")

    run.log.subscribe(copy_folder)
    simulation.train(run, options, data=data, own_process=False)
    by_digest = {}
    accuracies = []
    for folder in (runs / f"after-{number}" for number in range(_ROUNDS + 1)):
        digest = model_digest(StoredRun(folder).load_checkpoint().model)
        if digest not in by_digest:
            scores = neurofed.evaluate(parts / "test", run=folder).scores
            assert scores is not None
            by_digest[digest] = scores.accuracy
        accuracies.append(by_digest[digest])
    return {
        "round_0": accuracies[0],
        "lowest_unfinished": min(view.metrics["accuracy"] for view in run.snapshot.rounds if view.unfinished),
        "lowest_stopped": min(accuracies[1:-1]),
        "completed": accuracies[-1],
    }


def main() -> None:
    """Run the benchmark."""
    parser = make_parser(__doc__)
    parser.add_argument("--only-images", action="store_true", help="leave out the gestures, which take longest")
    options = parser.parse_args()
    seeds = (0,) if options.quick else (0, 1, 2)
    jobs = {"skewed blood cells": partial(measure_cells, quick=options.quick)}
    if not (options.quick or options.only_images):
        jobs["loose gestures"] = partial(measure_gestures)
    ledger = Ledger.open(options.keep)
    rows, musts = [], []
    with tempfile.TemporaryDirectory() as work:
        for name, job in jobs.items():
            found = [ledger.once({"variant": name, "seed": seed}, partial(job, Path(work), seed)) for seed in seeds]
            loss = max(row["round_0"] - row["lowest_stopped"] for row in found)
            musts.append(must(f"{name}, stopped after any round: points below round 0", 100 * loss, "<=", 2))
            rows += found
    finish("stopped_runs", options, seeds, rows, musts)


if __name__ == "__main__":
    main()
