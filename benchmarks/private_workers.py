"""Accuracy with differential privacy for whole workers: the video workload, number of workers x noise, with epsilon.

This is real training in one process, as in `benchmarks.non_iid`, with equal shares of clips of all classes. The noise
of the sum does not depend on the number of workers. So with the same epsilon, more workers reach a higher accuracy,
although each of them has fewer clips. The key of the noise is fixed here. In a real run it is secret.

    fedavg   without privacy
    clipped  updates are limited to the clipping bound, with almost no noise

Accuracy is on the test clips after the last round: mean, minimum and maximum over the seeds. Each row names its
clipping bound. It was not optimised.
"""

from __future__ import annotations

import statistics
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial

from support.results import finish

from benchmarks import non_iid
from benchmarks.support.ledger import Row, in_parallel, make_parser
from neurofed.privacy import accountant
from server.aggregation import rule
from server.privacy.central import DPSettings, add_privacy

DELTA = 1e-3
"""Delta of differential privacy. It must be smaller than 1 / number of workers."""
CLIPPED = accountant.MIN_NOISE


@dataclass(frozen=True, slots=True)
class BenchmarkSize:
    """Amount of work in the benchmark.

    Attributes:
        workers: sizes of the federation.
        noises: multipliers of the noise; None for no privacy.
        clip: the clipping bound.
        seeds: seeds of data, network and shares.
        training: length of each training.
    """

    workers: tuple[int, ...]
    noises: tuple[float | None, ...]
    clip: float
    seeds: tuple[int, ...]
    training: non_iid.BenchmarkSize


FULL = BenchmarkSize((5, 40), (None, CLIPPED, 0.02, 0.1, 0.5, 1.0), 1.0, (0, 1, 2), non_iid.FULL)
QUICK = BenchmarkSize((3,), (None, 0.5), 1.0, (0,), non_iid.QUICK)


def accuracy(scale: BenchmarkSize, workers: int, noise: float | None, seed: int) -> Row:
    """Accuracy of one training."""
    training = non_iid.BenchmarkSize(
        scale.training.preset, workers, scale.training.rounds, ("iid",), (seed,), scale.training.settings
    )
    strategy = rule("fedavg")
    if noise is not None:
        strategy = add_privacy(strategy, DPSettings(clip=scale.clip, noise=noise, delta=DELTA), bytes([seed] * 32))
    value = non_iid.Federation(training, "iid", seed).together(strategy)
    return {"accuracy": value}


def make_row(scale: BenchmarkSize, workers: int, noise: float | None, found: Sequence[float]) -> Row:
    """One row of the table, from the accuracies by seed."""
    epsilon = None if noise is None else accountant.compute_epsilon(noise, scale.training.rounds, DELTA)
    return {
        "workers": workers,
        "variant": {None: "fedavg", CLIPPED: "clipped"}.get(noise, "dp"),
        "noise": noise,
        "clip": None if noise is None else scale.clip,
        "epsilon": epsilon,
        "delta": None if noise is None else DELTA,
        "accuracy_measured": statistics.mean(found),
        "least": min(found),
        "most": max(found),
    }


def main() -> None:
    """Run the benchmark."""
    options = make_parser(__doc__).parse_args()
    scale = QUICK if options.quick else FULL
    wanted = [(workers, noise) for workers in scale.workers for noise in scale.noises]
    jobs = [
        ({"workers": workers, "noise": noise, "seed": seed}, partial(accuracy, scale, workers, noise, seed))
        for workers, noise in wanted
        for seed in scale.seeds
    ]
    found, seeds = [row["accuracy"] for row in in_parallel(options.keep, jobs)], len(scale.seeds)
    rows = [make_row(scale, *variant, found[i * seeds : (i + 1) * seeds]) for i, variant in enumerate(wanted)]
    finish("private_workers", options, scale.seeds, rows, [])


if __name__ == "__main__":
    main()
