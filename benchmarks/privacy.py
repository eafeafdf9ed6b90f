"""Privacy: cost of secure aggregation and differential privacy in CPU time and bytes, for a model of 24 MB.

The steps of secure aggregation run as in a real run, but without a network. CPU seconds are given by step, for one
worker (the median of all) and for the aggregator. In one case all workers stay, in another a fifth of them leaves after
the letters. Bytes are those of the messages' contents. Turns with and without masks alternate, and the median counts.
"""

from __future__ import annotations

import statistics
import time
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, ParamSpec, TypeVar

import numpy as np

from benchmarks.aggregation import random_model, random_updates
from benchmarks.support.common import finish, must, parse_arguments
from neurofed.secagg import fixed_point, messages
from server.aggregation import rule
from server.aggregation.base import Model, Rule, Update
from server.privacy.central import DPSettings, add_privacy
from server.privacy.secagg import MaskedSum, compute_mean, compute_threshold
from worker.secagg import MaskedWorker

Row = dict[str, Any]
P = ParamSpec("P")
T = TypeVar("T")

_SEED = 0
_SESSION = b"benchmark/1"


@dataclass(frozen=True, slots=True)
class BenchmarkSize:
    """Amount of work in the benchmark.

    Attributes:
        hidden: width of the last hidden layer, which has most of the model's parameters.
        turns: number of measurements.
    """

    hidden: int
    turns: int


FULL = BenchmarkSize(990, 5)
QUICK = BenchmarkSize(100, 2)
WORKERS = (5, 20)


class _CpuTimer:
    """Adds up CPU seconds by the name of the work."""

    def __init__(self) -> None:
        self.spent_s: dict[str, list[float]] = defaultdict(list)

    def of(self, what: str, work: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        began_s = time.thread_time()
        result = work(*args, **kwargs)
        self.spent_s[what].append(time.thread_time() - began_s)
        return result


def masked_round(updates: list[Update], gone: int) -> tuple[_CpuTimer, Model, dict[str, int]]:
    """One round of secure aggregation in which the last `gone` workers leave after the letters."""
    clock, count = _CpuTimer(), len(updates)
    threshold = compute_threshold(count)
    aggregator = MaskedSum(threshold, _SESSION, fixed_point.count_vector_elements(updates[0].model))
    workers = [MaskedWorker(index, threshold, _SESSION) for index in range(count)]
    for index, worker in enumerate(workers):
        keys = clock.of("keys", worker.keys)
        clock.of("aggregator", aggregator.add_keys, index, keys)
    roster = aggregator.finish_keys()
    for index, worker in enumerate(workers):
        sent = clock.of("letters", worker.letters, roster)
        clock.of("aggregator", aggregator.add_letters, index, sent)
    letters = aggregator.finish_letters()
    for index, worker in enumerate(workers[: count - gone]):
        update = updates[index]
        vector = clock.of("fixed point", fixed_point.encode_weighted, update.model, update.examples, count)
        masked = clock.of("mask", worker.mask, letters[index], vector)
        clock.of("aggregator", aggregator.add_vector, index, masked)
    arrived = aggregator.finish_vectors()
    for index in arrived:
        shares = clock.of("shares", workers[index].shares, arrived)
        clock.of("aggregator", aggregator.add_shares, index, shares)
    total = clock.of("unmask", aggregator.unmask)
    mean, _ = clock.of("aggregator", compute_mean, total, updates[0].model, len(arrived))
    entry = len(messages.pack({0: b""}))
    row = entry + messages.SEALED_BYTES
    sizes = {
        "bytes_up": 8 * masked.size + messages.KEYS_BYTES + (count - 1) * row + count * (entry + 33),
        "bytes_down": count * (entry + messages.KEYS_BYTES) + (count - 1) * row + count * entry,
    }
    return clock, mean, sizes


def plain_round(strategy: Rule[Any], updates: list[Update], workers: int) -> tuple[float, Model]:
    """CPU seconds of a rule, and its model."""
    began_s = time.thread_time()
    state = strategy.init(updates[0].model, workers)
    for update in updates:
        state = strategy.add(state, update)
    model = strategy.finish(state)
    return time.thread_time() - began_s, model


def secure_rows(model: Model, turns: int) -> tuple[list[Row], list[Row]]:
    """Rows and targets of secure aggregation."""
    rows, musts = [], []
    for count in WORKERS:
        updates = random_updates(model, count)
        model_bytes = sum(array.nbytes for array in model.values())
        for gone in (0, count // 5):
            spent: dict[str, list[float]] = defaultdict(list)
            plain_s, equal = [], True
            for _ in range(turns):
                clock, mean, sizes = masked_round(updates, gone)
                seconds, expected = plain_round(rule("fedavg"), updates[: count - gone], count)
                plain_s.append(seconds)
                equal &= all(np.array_equal(mean[name], expected[name]) for name in expected)
                for what, values in clock.spent_s.items():
                    spent[what].append(sum(values) if what == "aggregator" else statistics.median(values))
            cpu = {what: statistics.median(values) for what, values in spent.items()}
            worker_s = sum(cpu[what] for what in ("keys", "letters", "fixed point", "mask", "shares"))
            up_times_dense = sizes["bytes_up"] / model_bytes
            aggregator_s = cpu["aggregator"] + cpu["unmask"]
            rows.append(
                {
                    "what": "secure aggregation",
                    "workers": count,
                    "gone": gone,
                    "worker_cpu_s": worker_s,
                    "of_that_masks_s": cpu["mask"],
                    "aggregator_cpu_s": aggregator_s,
                    "of_that_unmasking_s": cpu["unmask"],
                    "fedavg_cpu_s": statistics.median(plain_s),
                    "times_fedavg": aggregator_s / statistics.median(plain_s),
                    **sizes,
                    "up_times_dense": up_times_dense,
                }
            )
            name = f"secure aggregation of {count} workers, {gone} gone"
            musts.append(must(f"{name}: bit-equal to fedavg", float(equal), "==", 1.0))
            musts.append(must(f"{name}: bytes up by those of a dense model", up_times_dense, "<=", 2.01))
    return rows, musts


def central_rows(model: Model, turns: int) -> list[Row]:
    """Rows of differential privacy."""
    rows = []
    for count in WORKERS:
        updates = random_updates(model, count)
        spent: dict[str, list[float]] = {"fedavg": [], "dp": []}
        for _ in range(turns):
            spent["fedavg"].append(plain_round(rule("fedavg"), updates, count)[0])
            spent["dp"].append(
                plain_round(add_privacy(rule("fedavg"), DPSettings(noise=1e-3), bytes(32)), updates, count)[0]
            )
        plain_s, private_s = (statistics.median(values) for values in spent.values())
        rows.append(
            {
                "what": "differential privacy",
                "workers": count,
                "aggregator_cpu_s": private_s,
                "fedavg_cpu_s": plain_s,
                "times_fedavg": private_s / plain_s,
            }
        )
    return rows


def main() -> None:
    """Run the benchmark."""
    options = parse_arguments(__doc__)
    scale = QUICK if options.quick else FULL
    model = random_model(np.random.default_rng(_SEED), scale.hidden)
    rows, musts = secure_rows(model, scale.turns)
    finish("privacy", options, [_SEED], [*rows, *central_rows(model, scale.turns)], musts)


if __name__ == "__main__":
    main()
