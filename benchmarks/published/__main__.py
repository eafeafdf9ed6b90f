"""Published protocols in a size for CPUs: as accurate as a loop in SpikingJelly, and at what cost?

    protocol     `fedsnn-cifar10` with 1600 images, 5 rounds, 4 time steps
    full step    training steps of that preset as it is
    N-MNIST      `fed-nmnist` on 800 recordings, a quarter of the channels; each seed tests on 200 others
    norm         VGG-9 on one worker: 12,000 images, 2 passes
    worker       memory and time of a worker: 5 passes, 20 time steps
    trade-off    five aggregation rules, with and without compression; `benchmarks.published.figure` draws them

Images are CIFAR-10 (JPEG) of NEUROFED_DATA; with --quick they are digits. SpikingJelly is in the extra `bench`.
"""

from __future__ import annotations

import json
import statistics
import tempfile
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from itertools import product
from pathlib import Path

import numpy as np
from support.datasets import nmnist_folds, write_digits
from support.results import finish, must

from benchmarks.published import training
from benchmarks.published.figure import CODECS, PARTITIONS, RULES, variant_of
from benchmarks.published.training import FEDSNN, QUICK, Training
from benchmarks.support.ledger import Row, in_parallel, make_parser, mean_of, subtract, summarise

SEEDS = (0, 1, 2)
PARTS = ("protocol", "full step", "N-MNIST", "norm", "worker", "trade-off")
_PROTOCOL = {"steps": 4, "rounds": 5, "lr_drops": "2,3,4"}
_NORM = {"model": "vgg9", "rounds": 2, "lr_drops": 1}
_TRADE_OFF = {"channels": 16, "steps": 2, "rounds": 8}
_SMALL_WORKER, _WORKER = "worker, conv3, 1000 images", "worker, conv3, 5000 images"
_PARTS_WORKER = "worker, VGG-9, 8 steps, micro_batch=4"

Job = tuple[str, Callable[[Training], Row], Training]
Images = Callable[[int, int], dict[str, object]]
"""Gives the settings for a folder with so many images for training and for the test."""


def _of_seed(images: Images, seed: int, folds: Sequence[Path]) -> Iterator[Job]:
    for norm in ("weight", "batch"):
        settings = {**images(12_000, 3000), **_NORM, "norm": norm}
        yield f"norm, {norm}", training.accuracy, Training("small", settings, seed, "--workers 1")
    for name in ("iid", "dirichlet"):
        settings = {**images(1600, 1000), **_PROTOCOL, "partition": name}
        yield f"protocol, {name}", training.compare_with_peer, Training(FEDSNN, settings, seed)
    if folds:
        settings = {"folder": folds[seed], "width": 0.25}
        yield "N-MNIST", training.accuracy, Training("fed-nmnist", settings, seed, workload="tclsta")
    for partition, rule, codec in product(PARTITIONS, RULES, CODECS):
        settings = {**images(2000, 1000), **_TRADE_OFF, **PARTITIONS[partition]}
        options = f"--workers 5 --strategy {rule} {RULES[rule]} {CODECS[codec]}"
        yield variant_of(partition, rule, codec), training.curves, Training("small", settings, seed, options)


def _once(images: Images) -> Iterator[Job]:
    passes = {"steps": 20, "local_epochs": 5}
    yield _WORKER, training.measure_worker, Training("small", {**images(5000, 10), **passes})
    yield _SMALL_WORKER, training.measure_worker, Training("small", {**images(1000, 10), **passes})
    whole = Training(FEDSNN, images(5000, 10))
    in_parts = Training(FEDSNN, {**whole.settings, "micro_batch": 4})
    yield _PARTS_WORKER, partial(training.measure_worker, local_steps=8), in_parts
    yield "worker, VGG-9, 3 steps", partial(training.measure_worker, local_steps=3), whole
    yield "full step", training.time_steps_with_peer, whole


def _quick_jobs(folder: Path) -> list[Job]:
    """One job of each kind, with a tiny network."""
    images: dict[str, object] = {"data": "folder", "folder": write_digits(folder, 3)}
    jobs = [*_of_seed(lambda *_: images, 0, ()), *_once(lambda *_: images)]
    kinds = {job[0].partition(",")[0]: job for job in reversed(jobs)}
    return [(name, measure, replace(run, settings={**run.settings, **QUICK})) for name, measure, run in kinds.values()]


def _full_jobs(folder: Path, folds: Sequence[Path]) -> list[Job]:
    images = partial(training.cifar10, folder)
    return [*_once(images), *(job for seed in SEEDS for job in _of_seed(images, seed, folds))]


def make_table(rows: Sequence[Row]) -> list[Row]:
    """Means over the seeds, also of the curves."""
    lines = summarise([{name: value for name, value in row.items() if name != "curve"} for row in rows])
    for line in lines:
        if curves := [row["curve"] for row in rows if row["variant"] == line["variant"] and "curve" in row]:
            line["curve"] = dict(zip(training.CURVES, np.mean(curves, 0).T.round(4).tolist(), strict=True))
    return lines


def check_targets(rows: Sequence[Row]) -> Iterator[Row]:
    """The aims, from the rows of `make_table`."""
    mean = partial(mean_of, rows)
    for name in ("protocol, iid", "protocol, dirichlet"):
        yield must(
            f"{name}: accuracy minus SpikingJelly's", subtract(mean(name), mean(name, "peer_accuracy")), ">=", -0.005
        )
    ratio = statistics.median(row["time_over_peer"] for row in rows if "round_s" in row)
    yield must("protocol: CPU time of a round over SpikingJelly's", ratio, "<=", 0.5)
    yield must("full step: CPU time over SpikingJelly's", mean("full step", "time_over_peer"), "<=", 0.5)
    yield must("accuracy of weight minus batch norm", subtract(mean("norm, weight"), mean("norm, batch")), ">=", -0.01)
    for name in (_WORKER, _PARTS_WORKER, "worker, VGG-9, 3 steps"):
        yield must(f"{name}: peak memory, MiB", mean(name, "peak_mib"), "<=", 800)
    many_s, few_s = mean(_WORKER, "worker_s"), mean(_SMALL_WORKER, "worker_s")
    yield must("worker: CPU time of 5000 images over 1000", many_s / few_s if many_s and few_s else None, "<=", 5)
    yield must("CPU minutes of all rows", sum(row["cpu_s"] + row.get("worker_s", 0) for row in rows) / 60, "<=", 240)


def main() -> None:
    """Run the benchmark."""
    parser = make_parser(__doc__)
    parser.add_argument("--part", choices=PARTS, help="measure only this part, and keep the others in the JSON file")
    options = parser.parse_args()
    if options.part and not (options.json and options.json.is_file()):
        parser.error("--part needs --json with the file of an earlier result")
    with tempfile.TemporaryDirectory() as folder, nmnist_folds() as folds:
        jobs = _quick_jobs(Path(folder)) if options.quick else _full_jobs(Path(folder), folds)
        if options.part:
            jobs = [job for job in jobs if job[0].startswith(options.part)]
        if not jobs:
            parser.error(f"the part {options.part} needs real data; set NEUROFED_DATA, and leave out --quick")
        work = [({"variant": name, "seed": run.seed}, partial(measure, run)) for name, measure, run in jobs]
        table = make_table(in_parallel(options.keep, work))
    if options.part:
        stored = json.loads(options.json.read_text())["rows"]
        table = list({line["variant"]: line for line in (*stored, *table)}.values())
    seeds = SEEDS[:1] if options.quick else SEEDS
    finish("published", options, seeds, table, list(check_targets(table)), ["spikingjelly"])


if __name__ == "__main__":
    main()
