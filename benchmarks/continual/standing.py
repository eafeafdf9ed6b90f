"""A continual run of 200 rounds, once undisturbed, and once with processes killed at random.

A round is lost if its model differs between the two. Memory is measured in the undisturbed run, because a restart would
hide a leak, and after the first quarter of the rounds, in which caches fill up.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from pathlib import Path

import numpy as np
from support.datasets import split_folder, write_digits
from support.results import Row, must
from support.testbed import probe
from support.testbed.processes import Fleet

from benchmarks.continual.boards import start_board
from neurofed.api.options import run_spec

_MIB = 1 << 20
_NOISE_MIB = 1.0
"""Growth up to this counts as none: the resident memory of a process is never quite constant."""


def _memory(fleet: Fleet, rounds: int) -> list[Row]:
    processes = {"aggregator": fleet.aggregator, **{f"worker-{n}": one for n, one in enumerate(fleet.workers)}}
    samples = []
    for round_number in range(rounds // 4, rounds):
        fleet.wait_for("calm", "checkpoint_written", round_number)
        samples.append([probe.rss_bytes(one.pid) / _MIB for one in processes.values()])
    some = max(1, rounds // 10)
    ends = zip(processes, np.median(samples[:some], 0).tolist(), np.median(samples[-some:], 0).tolist(), strict=True)
    return [{"process": name, "rss_mib_first": a, "rss_mib_last": b, "grown_mib": b - a} for name, a, b in ends]


def _kill_processes(fleet: Fleet, rounds: int, kills: int, rng: np.random.Generator) -> None:
    """Kill all processes at once, the aggregator, or a worker, each equally often."""
    workers = range(len(fleet.workers))
    moments = sorted(rng.choice(range(1, rounds - 3), kills, replace=False))
    for round_number, kind in zip(moments, rng.permutation(kills) % 3, strict=True):
        fleet.wait_for("rough", "checkpoint_written", round_number)
        time.sleep(rng.uniform(0, 0.3))
        for victim in (workers, (), (int(rng.choice(workers)),))[kind]:
            fleet.workers[victim].kill()
            fleet.workers[victim] = start_board(fleet, victim)
        if kind < 2:
            fleet.restart_aggregator()


def measure(folder: Path, seeds: Sequence[int], quick: bool) -> tuple[list[Row], list[Row]]:
    """Rows and targets, for the first seed."""
    rounds, kills, workers = (10, 1, 1) if quick else (200, 12, 3)
    split_folder(write_digits(folder / "digits", 3), folder / "parts", "--workers", str(workers))
    run = run_spec("image-classification", preset="tiny", data="camera", workers=workers, rounds=rounds, seed=seeds[0])
    run.every_s, run.burst, run.warm_up, run.min_workers = 0.2, 2, 4, workers
    run.replay, run.late_layers, run.max_drop, run.local_steps = 50, 2, 0.02, 2
    with Fleet(folder, 0, grace_s=60) as fleet:
        fleet.workers += [start_board(fleet, index) for index in range(workers)]
        fleet.submit("calm", run)
        memory, expected = _memory(fleet, rounds), fleet.finish("calm")
        fleet.submit("rough", run)
        _kill_processes(fleet, rounds, kills, np.random.default_rng(seeds[0]))
        lost = rounds - sum(a == b for a, b in zip(expected, fleet.finish("rough"), strict=False))
        repeated = fleet.count("rough", "round_started") - rounds
    return [*memory, {"rounds": rounds, "kills": kills, "rounds_repeated": repeated, "rounds_lost": lost}], [
        must("continual run with restarts: rounds lost", lost, "==", 0),
        must("continual run: memory grown, aggregator, MiB", memory[0]["grown_mib"], "<=", _NOISE_MIB),
        must(
            "continual run: memory grown, worst worker, MiB", max(r["grown_mib"] for r in memory[1:]), "<=", _NOISE_MIB
        ),
    ]
