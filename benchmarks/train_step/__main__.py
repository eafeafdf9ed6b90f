"""One training step of spiking networks, compared with SpikingJelly, snnTorch, Norse, Sinabs, and with float64.

Three networks are large. The others are those that our workloads train; `--shipped` measures only these.

The contestants make steps in turn. Their CPU times are compared round by round. Idle threads of OpenMP sleep in all
libraries, because waiting in a loop would count as work. `pip install -e ".[bench]"` installs the libraries. Those that
are missing are left out, and results that need them are null.
"""

from __future__ import annotations

import os
import statistics
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Any

os.environ.setdefault("OMP_WAIT_POLICY", "passive")  # must be set before torch loads

import torch

from benchmarks.support.common import finish, make_parser, must
from benchmarks.support.snn import timing
from benchmarks.support.snn.nets import NETS, Net, batch
from benchmarks.support.snn.ours import UNCOUNTED, VARIANTS, Variant
from benchmarks.support.snn.peers import LIBRARIES, PLAIN, installed_libraries
from benchmarks.support.snn.trainers import Activity
from benchmarks.train_step import accuracy, contestants, gradients, memory, shipped

THREADS = 2
WEIGHT, BATCH = Variant("weight", "fp16"), Variant("batch", "fp16")

Row = dict[str, Any]


@dataclass(frozen=True, slots=True)
class BenchmarkSize:
    """Amount of work in the benchmark.

    Attributes:
        nets: networks whose steps are timed.
        variants: variants of ours that are timed.
        probed: number of networks for which memory and gradients are measured.
        measured: contestants whose memory is measured; None for all.
        rounds: number of rounds of timing.
        passes: number of steps of each contestant in a round.
        seeds: number of repetitions of each training.
        learning_rates: learning rates to choose from for the digits.
        digits: number of training digits and of test digits.
        video: preset and number of rounds of the video workload.
        shipped: preset of the workloads' networks, and their rounds of timing.
    """

    nets: tuple[Net, ...]
    variants: tuple[Variant, ...]
    probed: int
    measured: tuple[str, ...] | None
    rounds: int
    passes: int
    seeds: tuple[int, ...]
    learning_rates: tuple[float, ...]
    digits: tuple[int, int]
    video: tuple[str, int]
    shipped: tuple[str, int]


FULL = BenchmarkSize(
    nets=NETS,
    variants=(*VARIANTS, UNCOUNTED),
    probed=3,
    measured=None,
    rounds=7,
    passes=2,
    seeds=(0, 1, 2),
    learning_rates=accuracy.RATES,
    digits=(8000, 2000),
    video=("small", 3),
    shipped=("small", 15),
)
QUICK = BenchmarkSize(
    nets=tuple(replace(net, batch=2, steps=2, side=8 if net.constant else 32) for net in NETS),
    variants=(WEIGHT, BATCH, UNCOUNTED),
    probed=1,
    measured=(LIBRARIES[0], str(WEIGHT)),
    rounds=1,
    passes=1,
    seeds=(0,),
    learning_rates=accuracy.RATES[1:2],
    digits=(64, 250),
    video=("tiny", 1),
    shipped=("tiny", 1),
)
_GRADIENT_BATCH = 4
_SHIPPED_PASSES = 3


def measure_steps(net: Net, scale: BenchmarkSize) -> list[Row]:
    """Time and activity of each contestant's step, one row each."""
    inputs, targets = batch(net)
    trainers = {name: contestants.trainer(name, net) for name in contestants.names(scale.variants)}
    timings = timing.time_in_turns(trainers, inputs, targets, rounds=scale.rounds, passes=scale.passes)
    load = timing.load_average()
    return [
        {
            "net": net.name,
            "contestant": name,
            **timings[name].row(),
            "times_faster_than": {
                o: round(timing.ratio(timings[o], timings[name]), 3) for o in (*installed_libraries(), str(UNCOUNTED))
            },
            **_activity(trainer.observe(inputs, targets)),
            "load_average": load,
        }
        for name, trainer in trainers.items()
    ]


def _activity(activity: Activity) -> Row:
    """Rates and densities in the order of the layers."""
    return {
        "highest_rate": max(activity.rates.values()),
        "rates": [round(rate, 4) for rate in activity.rates.values()],
        "gradient_densities": [round(density, 4) for density in activity.densities.values()],
    }


def step_musts(rows: Iterable[Row]) -> list[Row]:
    """The targets for the step of a network, from its rows."""
    by_name = {row["contestant"]: row for row in rows}
    found = []
    for variant, limit in ((WEIGHT, 3.0), (BATCH, 2.2)):
        row = by_name[str(variant)]
        ratios = {other: times for other, times in row["times_faster_than"].items() if other in LIBRARIES}
        least = min(ratios.values()) if ratios.keys() == set(LIBRARIES) else None
        name = f"{row['net']}: {variant}"
        found.append(must(f"{name}, times faster than the fastest library", least, ">=", limit))
        found.append(must(f"{name}, highest firing rate of a layer", row["highest_rate"], "<=", 0.10))
    counted = by_name[str(WEIGHT)]
    share = 1 / counted["times_faster_than"][str(UNCOUNTED)]
    found.append(must(f"{counted['net']}: {WEIGHT}, step with counting over step without", share, "<=", 1.05))
    return found


def measure_shipped(workload: str, scale: BenchmarkSize) -> list[Row]:
    """Time of the steps of a workload's network on one thread, as a worker has it, one row for each contestant."""
    preset, rounds = scale.shipped
    task = shipped.task(workload, preset)
    batch, trainers = shipped.first_batch(task), shipped.contestants(workload, preset)
    torch.set_num_threads(1)
    timings = timing.time_in_turns(trainers, batch.inputs, batch.targets, rounds=rounds, passes=_SHIPPED_PASSES)
    torch.set_num_threads(THREADS)
    ours = timings[shipped.OURS]
    return [
        {"net": workload, "contestant": name, **timed.row(), "times_ours": timing.ratio_quartiles(timed, ours)}
        for name, timed in timings.items()
    ]


def shipped_musts(rows: Iterable[Row]) -> list[Row]:
    """The targets for the network of the first workload, from its rows."""
    times = {row["contestant"]: row["times_ours"][1] for row in rows}
    limits = {PLAIN: 2.0, "SpikingJelly": 2.0, "snnTorch": 3.0}
    return [
        must(f"{shipped.DEFAULT_WORKLOAD}: {name} over NeuroFed", times.get(name), ">=", n)
        for name, n in limits.items()
    ]


def measure_memory(net: Net, scale: BenchmarkSize) -> list[Row]:
    """Peak memory of each contestant's step, one row each."""
    rows = []
    for name in contestants.names(v for v in scale.variants if v.counting):
        if scale.measured is None or name in scale.measured:
            with contestants.save_parameters(contestants.trainer(name, net)) as parameters:
                rows.append({"net": net.name, "contestant": name, "peak_mb": memory.peak_mb(name, net, parameters)})
    return rows


def memory_must(rows: Iterable[Row]) -> Row:
    """The target for the memory of a network, from its rows."""
    rows = list(rows)
    peaks = {row["contestant"]: row["peak_mb"] for row in rows}
    complete = set(LIBRARIES) <= peaks.keys()
    share = peaks[str(WEIGHT)] / min(peaks[library] for library in LIBRARIES) if complete else None
    return must(f"{rows[0]['net']}: {WEIGHT}, peak memory over the leanest library's", share, "<=", 1 / 3)


def measure_gradients(net: Net) -> list[Row]:
    """The greatest error of each of our variants, one row each."""
    rows = []
    for variant in VARIANTS:
        error, where = gradients.worst_error(replace(net, batch=_GRADIENT_BATCH), variant)
        rows.append({"net": net.name, "contestant": str(variant), "gradient_error": error, "at": where})
    return rows


def gradient_musts(rows: Iterable[Row]) -> list[Row]:
    """The targets for the gradients."""
    worst = {"fp16": 0.0, "fp32": 0.0}
    for row in rows:
        precision = "fp16" if "fp16" in row["contestant"] else "fp32"
        worst[precision] = max(worst[precision], row["gradient_error"])
    limits = {"fp16": 2e-3, "fp32": 1e-5}
    return [must(f"gradients against float64, {p}", worst[p], "<=", limit) for p, limit in limits.items()]


def measure_accuracy(scale: BenchmarkSize) -> tuple[list[Row], list[Row]]:
    """Rows and targets of the two comparisons after training."""
    train, test = scale.digits
    preset, rounds = scale.video
    digits: dict[str, list[float]] = {}
    rates: dict[str, float] = {}
    if accuracy.digits_folder().exists():
        names = (accuracy.OURS, *(["SpikingJelly"] if "SpikingJelly" in installed_libraries() else []))
        rates = {name: accuracy.choose_rate(name, train=train, rates=scale.learning_rates) for name in names}
        digits = {
            n: [accuracy.train_digits(n, seed, lr, train=train, test=test) for seed in scale.seeds]
            for n, lr in rates.items()
        }
    video: dict[str, list[float]] = {
        "weight": [accuracy.train_video("weight", seed, preset=preset, rounds=rounds) for seed in scale.seeds],
        "batch": [accuracy.train_video("batch", seed, preset=preset, rounds=rounds) for seed in scale.seeds],
    }
    rows: list[Row] = [
        {"task": "digits 28x28", "contestant": name, "accuracies": found, "learning_rate": rates[name]}
        for name, found in digits.items()
    ]
    rows += [{"task": "video", "contestant": f"norm {name}", "accuracies": found} for name, found in video.items()]
    peer = _difference(digits, accuracy.OURS, "SpikingJelly")
    norm = _difference(video, "weight", "batch")
    return rows, [
        must("digits: accuracy less SpikingJelly's, mean of seeds", peer, ">=", -0.005),
        must("video: accuracy of weight standardisation less batch normalisation's, mean of seeds", norm, ">=", -0.01),
    ]


def _difference(found: Mapping[str, list[float]], name: str, other: str) -> float | None:
    return statistics.mean(found[name]) - statistics.mean(found[other]) if {name, other} <= found.keys() else None


def main() -> None:
    """Run the benchmark."""
    reader = make_parser(__doc__)
    reader.add_argument("--shipped", action="store_true", help="measure only the networks of our workloads")
    options = reader.parse_args()
    scale = QUICK if options.quick else FULL
    torch.set_num_threads(THREADS)
    absent = [library for library in LIBRARIES if library not in installed_libraries()]
    if absent:
        print(f'not installed: {", ".join(absent)}. To compare them, run pip install -c constraints.txt -e ".[bench]"')
    rows: list[Row] = []
    musts: list[Row] = []
    for workload in (shipped.DEFAULT_WORKLOAD, *shipped.OTHER_WORKLOADS):
        print(f"{workload}: time", flush=True)
        rows += measure_shipped(workload, scale)
    musts += shipped_musts(row for row in rows if row["net"] == shipped.DEFAULT_WORKLOAD)
    if options.shipped:
        finish("train_step", options, scale.seeds, rows, musts, list(installed_libraries().values()))
        return
    for net in scale.nets:
        print(f"{net.name}: time", flush=True)
        rows += (steps := measure_steps(net, scale))
        for row in steps:
            print(f"  {row['contestant']}: {row['cpu_ms']:.0f} ms, {row['times_faster_than']}", flush=True)
        musts += step_musts(steps)
    checked: list[Row] = []
    for net in scale.nets[: scale.probed]:
        print(f"{net.name}: memory, gradients", flush=True)
        rows += (peaks := measure_memory(net, scale))
        musts.append(memory_must(peaks))
        checked += measure_gradients(net)
    print("accuracy", flush=True)
    trained, promised = measure_accuracy(scale)
    musts += [*gradient_musts(checked), *promised]
    finish("train_step", options, scale.seeds, [*rows, *checked, *trained], musts, list(installed_libraries().values()))


if __name__ == "__main__":
    main()
