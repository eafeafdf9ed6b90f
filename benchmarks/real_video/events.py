"""TCLSTA's preset `events` on DVS_Sign_v2e, with five workers on private folders. This takes about 35 CPU minutes.

The events of this set are simulated from videos. Each accuracy is that of the last round, on the test recordings. The
ReLU network gets the same spikes as input, and as many rounds as take the preset's CPU time.

All settings were chosen on training recordings: the files 20 to 29 of each class were held out, and then 30 to 39. A
random share would not do, because neighbouring files are nearly equal. There, time as channels was the best ReLU
network; counts as its input, twice the channels with a hidden linear layer, or batch norm did not improve it.
Six local epochs had 88.7 % there, and two had 86.3 %. That was compared after two had scored 83.6 % on the test set.
"""

from __future__ import annotations

import statistics
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path

import numpy as np
from support.datasets import split_with_links
from support.results import must

import neurofed
from benchmarks.pretrained.federation import describe_run, run_in_processes, simulate
from benchmarks.pretrained.photos import WORKERS
from benchmarks.real_video import clip_sets, event_baselines
from benchmarks.support.ledger import Ledger, Row
from neurofed.v1.control_pb2 import RunSpec
from workloads import registry
from workloads.tclsta import WORKLOAD

PRESET, COST, BASELINE = "events", "cost of events", "kernel ridge regression, central"
NETWORKS = {
    PRESET: (WORKLOAD.name, {}),
    "ReLU, time as channels": (event_baselines.TIME_AS_CHANNELS.name, {"rounds": "42"}),
}
"""The workload of each network, and its settings."""
_SENSOR, _PREDICTED_RECORDINGS = "128x128", 30
_CHIP_WITH_MULTIPLIERS = "core20_28nm"
"""The published chip has none in FP, so its cost of a ReLU network is optimistic."""


def measure(ledger: Ledger, work: Path, seeds: Sequence[int], quick: bool) -> tuple[list[Row], list[Row]]:
    """Measure what the ledger does not have yet."""
    name = "moving bars" if quick else clip_sets.SIGNS
    folder = _write_bars(work / name) if quick else clip_sets.unpack(name, work)
    parts = {
        seed: split_with_links(folder, work / f"{name}, {seed}", f"--workers={WORKERS}", f"--seed={seed}")
        for seed in seeds
    }

    def describe(network: str, seed: int) -> RunSpec:
        workload, settings = NETWORKS[network]
        return describe_run(
            PRESET, seed, {**settings, "sensor": _SENSOR} | ({"rounds": "1"} if quick else {}), workload
        )

    def train(network: str, seed: int) -> Row:
        with registry.provide(event_baselines.TIME_AS_CHANNELS):
            return _train(describe(network, seed), parts[seed], work / "run")

    jobs: list[tuple[Row, Callable[[], Row]]] = [
        ({"variant": BASELINE}, partial(event_baselines.measure_kernel_ridge, folder, _SENSOR))
    ]
    jobs += [
        ({"variant": network, "seed": seed}, partial(train, network, seed)) for network in NETWORKS for seed in seeds
    ]
    if not quick:
        jobs.append(({"variant": COST}, partial(run_in_processes, describe(PRESET, seeds[0]), parts[seeds[0]])))
    rows = [ledger.once({**key, "set": name}, job, needed=True) for key, job in jobs]
    means, cost = list(_summarise(rows)), ledger.find({"variant": COST, "set": name})
    return [*means, *rows], [
        must(f"{name}, accuracy", means[0]["accuracy"], ">=", 0.85),
        must(f"{name}, CPU minutes", cost["run_cpu_s"] / 60 if cost else None, "<=", 10.0),
        must(f"{name}, a worker's peak memory in MiB", cost["worker_peak_mib"] if cost else None, "<=", 600),
    ]


def _train(run: RunSpec, parts: Path, folder: Path) -> Row:
    began_s = time.process_time()
    finished = simulate(run, parts, folder)
    cpu_s, report = time.process_time() - began_s, finished.report
    files = sorted((parts / "test").rglob("*.npz"))
    files = files[:: max(1, len(files) // _PREDICTED_RECORDINGS)]

    def model_prediction_j(chip: str) -> float:
        return statistics.mean(one.energy_j for one in neurofed.predict(files, run=finished, chip=chip))

    return {
        "accuracy": report["final"]["accuracy"],
        **dict(zip(("low", "high"), report["quality"]["accuracy_interval"], strict=True)),
        "rounds": len(report["rounds"]),
        "simulation_cpu_s": cpu_s,
        "training_j_modelled": report["final"]["energy_j"],
        "prediction_j_modelled": model_prediction_j(run.chip),
        "prediction_with_multipliers_j_modelled": model_prediction_j(_CHIP_WITH_MULTIPLIERS),
    }


def _summarise(rows: Sequence[Row]) -> Iterator[Row]:
    """Means over the seeds that have a figure. `low` and `high` are the 95 % interval of the test set."""
    for network in NETWORKS:
        mine = [row for row in rows if row["variant"] == network]
        figures = (key for key in mine[0] if key not in ("variant", "set", "seed", "cpu_s", "commit"))
        yield {
            "classifier": network,
            **{key: statistics.mean(row[key] for row in mine if key in row) for key in figures},
        }


def _write_bars(folder: Path) -> Path:
    """A few recordings of a bar that moves to one side, for `--quick`."""
    rng, time_us = np.random.default_rng(0), np.arange(1000)
    for part, count in (("train", 15), ("test", 3)):
        for label, way in (("left", -1), ("right", 1)):
            (folder / part / label).mkdir(parents=True, exist_ok=True)
            for index in range(count):
                x, y = 64 + way * time_us // 20, rng.integers(128, size=len(time_us))
                np.savez(folder / part / label / f"{index}.npz", t=time_us, x=x, y=y, p=time_us % 2)
    return folder
