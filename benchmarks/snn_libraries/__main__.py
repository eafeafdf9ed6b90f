"""Memory, gradients and accuracy of training, compared with SpikingJelly, snnTorch, Norse, Sinabs, and with float64.

`pip install -c constraints.txt -e ".[bench]"` installs the libraries. Those that are missing are left out, and results
that need them are null. `benchmarks.train_step` measures speed.
"""

from __future__ import annotations

import statistics
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Any

import torch

from benchmarks.snn_libraries import accuracy, contestants, gradients, memory
from benchmarks.support.common import finish, must, parse_arguments
from benchmarks.support.snn.nets import NETS, Net
from benchmarks.support.snn.ours import VARIANTS, Variant
from benchmarks.support.snn.peers import LIBRARIES, installed_libraries

THREADS = 2
WEIGHT, BATCH = Variant("weight", "fp16"), Variant("batch", "fp16")

Row = dict[str, Any]


@dataclass(frozen=True, slots=True)
class BenchmarkSize:
    """Amount of work in the benchmark.

    Attributes:
        nets: networks whose memory and gradients are measured.
        variants: variants of ours.
        measured: contestants whose memory is measured; None for all.
        seeds: number of repetitions of each training.
        learning_rates: learning rates to choose from for the digits.
        digits: number of training digits and of test digits.
        video: preset and number of rounds of the video workload.
    """

    nets: tuple[Net, ...]
    variants: tuple[Variant, ...]
    measured: tuple[str, ...] | None
    seeds: tuple[int, ...]
    learning_rates: tuple[float, ...]
    digits: tuple[int, int]
    video: tuple[str, int]


FULL = BenchmarkSize(
    nets=NETS,
    variants=VARIANTS,
    measured=None,
    seeds=(0, 1, 2),
    learning_rates=accuracy.RATES,
    digits=(8000, 2000),
    video=("small", 3),
)
QUICK = BenchmarkSize(
    nets=(replace(NETS[0], batch=2, steps=2, side=8),),
    variants=(WEIGHT, BATCH),
    measured=(LIBRARIES[0], str(WEIGHT)),
    seeds=(0,),
    learning_rates=accuracy.RATES[1:2],
    digits=(64, 250),
    video=("tiny", 1),
)
_GRADIENT_BATCH = 4


def measure_memory(net: Net, scale: BenchmarkSize) -> list[Row]:
    """Peak memory of each contestant's step, one row each."""
    rows = []
    for name in contestants.names(scale.variants):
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
    options = parse_arguments(__doc__)
    scale = QUICK if options.quick else FULL
    torch.set_num_threads(THREADS)
    absent = [library for library in LIBRARIES if library not in installed_libraries()]
    if absent:
        print(f'not installed: {", ".join(absent)}. To compare them, run pip install -c constraints.txt -e ".[bench]"')
    rows: list[Row] = []
    musts: list[Row] = []
    checked: list[Row] = []
    for net in scale.nets:
        print(f"{net.name}: memory, gradients", flush=True)
        rows += (peaks := measure_memory(net, scale))
        musts.append(memory_must(peaks))
        checked += measure_gradients(net)
    print("accuracy", flush=True)
    trained, promised = measure_accuracy(scale)
    musts += [*gradient_musts(checked), *promised]
    finish(
        "snn_libraries", options, scale.seeds, [*rows, *checked, *trained], musts, list(installed_libraries().values())
    )


if __name__ == "__main__":
    main()
