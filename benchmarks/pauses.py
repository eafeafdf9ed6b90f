"""What nine still seconds with sensor noise, before and after each test clip, cost the preset `loose`.

Each seed has one run of three rounds on four gestures, with one person on each of five simulated workers.
"""

from __future__ import annotations

import os
import shutil
from functools import partial
from pathlib import Path

import numpy as np
from support.results import finish, must

import neurofed
from benchmarks.pretrained.federation import describe_run, open_work_folder, simulate
from benchmarks.real_video import clip_sets, loose_sets
from benchmarks.support.ledger import Ledger, Row, make_parser, mean_of

_ROUNDS, _GESTURES = 3, 4


def _choose_gestures(work: Path, seed: int) -> Path:
    """Four of six loose gestures that each person has. Training clips get pauses of up to four seconds at each end."""
    subset = work / f"gestures-{seed}"
    shutil.rmtree(subset, ignore_errors=True)
    source = loose_sets.splice(clip_sets.GESTURES, work, 0) / loose_sets.LOOSE
    folders = sorted(source.glob("train/*"))[1::2]
    for index in np.random.default_rng(seed).permutation(len(folders))[:_GESTURES]:
        folder = folders[index]
        for file in folder.glob("*/*"):
            loose_sets.link_with_pauses(file, subset / file.relative_to(source), (0, 4))
        shutil.copytree(source / "test" / folder.name, subset / "test" / folder.name, copy_function=os.symlink)
    return subset


def _score(folder: Path, run: Path) -> float:
    """The accuracy of a run's default model on all files."""
    found = neurofed.evaluate(folder, run=run)
    if found.left_out or found.scores is None:
        raise RuntimeError(f"some files have no answer: {found.left_out}")
    return found.scores.accuracy


def measure(work: Path, seed: int) -> Row:
    """Train, and score the test clips without and with pauses."""
    parts = clip_sets.give_each_person_a_worker(_choose_gestures(work, seed), work / f"people-{seed}")
    spec, run, with_pauses = describe_run("loose", seed, {}, "tclsta"), work / "run", work / f"paused-{seed}"
    spec.rounds = _ROUNDS
    simulate(spec, parts, run)
    for file in sorted(parts.glob("test/*/*/*")):
        loose_sets.link_with_pauses(file, with_pauses / file.relative_to(parts / "test"), (9, 9))
    plain, paused = _score(parts / "test", run), _score(with_pauses, run)
    return {"plain": plain, "paused": paused, "lost_points": 100 * (plain - paused)}


def main() -> None:
    """Run the benchmark. With --quick, it has one seed."""
    options = make_parser(__doc__).parse_args()
    seeds = (0,) if options.quick else (0, 1, 2)
    ledger = Ledger.open(options.keep)
    with open_work_folder(options.keep) as work:
        rows = [ledger.once({"variant": "pauses", "seed": seed}, partial(measure, work, seed)) for seed in seeds]
    lost = must("points that loose loses to nine still seconds", mean_of(rows, "pauses", "lost_points"), "<=", 5)
    finish("pauses", options, seeds, rows, [lost], ("av",))


if __name__ == "__main__":
    main()
