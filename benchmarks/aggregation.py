"""Aggregation: speed per thread, memory, and whether the order of arrival matters. Compared with Flower and torch.

The model has 24 MB, like a VGG9. Speed is bytes of updates divided by the CPU time of one thread. The time includes
everything from the empty state to the new model. Each contestant has several turns, and the best one counts. Memory is
the peak that NumPy allocates besides the updates themselves (tracemalloc). If more than ten updates are added, the same
ten are used again. Flower's function gets its records ready-made. It needs all of them at the same time, which is not
counted as its memory.
"""

from __future__ import annotations

import gc
import itertools
import math
import random
import time
import tracemalloc
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, cast

import numpy as np
import torch
from flwr.app import Array, ArrayRecord, MetricRecord, RecordDict
from flwr.serverapp.strategy.strategy_utils import aggregate_arrayrecords
from support.results import Row, finish, must, parse_arguments

from server.aggregation import BUILT_IN, native, rule
from server.aggregation.base import Memory, Model, Rule, Update

Contestant = Callable[[Sequence[Update]], object]

_SEED = 0
_DISTINCT_UPDATES = 10
_CHANNELS = (2, 64, 64, 128, 128, 256, 256, 256)
_SCRATCH_MODELS = 0.01
"""Allowance for Python's own objects, in models."""


@dataclass(frozen=True, slots=True)
class BenchmarkSize:
    """Amount of work in the benchmark.

    Attributes:
        hidden: width of the last hidden layer, which has most of the model's parameters.
        workers: numbers of updates.
        workers_all_rules: numbers of updates when all rules are measured.
        turns: number of times that each contestant is measured.
        orders: number of orders of arrival to try, of the 120 orders of five updates.
    """

    hidden: int
    workers: tuple[int, ...]
    workers_all_rules: tuple[int, ...]
    turns: int
    orders: int


FULL = BenchmarkSize(990, (5, 20, 200), (5, 20), 7, 120)
QUICK = BenchmarkSize(100, (5, 20), (5,), 3, 6)


def random_model(rng: np.random.Generator, hidden: int) -> Model:
    """Random weights of a network like a VGG9."""
    shapes: dict[str, tuple[int, ...]] = {
        f"conv{i}": (o, c, 3, 3) for i, (c, o) in enumerate(itertools.pairwise(_CHANNELS))
    }
    shapes |= {"hidden": (hidden, 4096), "head": (11, hidden)}
    return {name: rng.normal(0, 0.05, shape).astype(np.float32) for name, shape in shapes.items()}


def random_updates(model: Model, count: int) -> list[Update]:
    """Updates near a model. Each changes it by a different amount."""
    rng = np.random.default_rng(_SEED + 1)
    return [
        Update(
            {
                name: array + rng.normal(0, 0.002 * (1 + i), array.shape).astype(np.float32)
                for name, array in model.items()
            },
            100 + 37 * i,
        )
        for i in range(count)
    ]


def aggregate(strategy: Rule[Any], model: Model, updates: Iterable[Update], count: int) -> tuple[Model, Memory]:
    """Run one round of a rule. Returns the new model and the rule's memory for the next round."""
    state = strategy.init(model, count)
    for update in updates:
        if strategy.sends_memory:
            update = Update(update.model, update.examples, update.model)  # noqa: PLW2901 (as good as any)
        state = strategy.add(state, update)
    model = strategy.finish(state)
    return model, strategy.memory(state)


def torch_streaming(updates: Sequence[Update]) -> object:
    """The simplest possible sum in 32 bits: `add_` into one accumulator."""
    total = sum(update.examples for update in updates)
    sums = {name: torch.zeros(array.shape) for name, array in updates[0].model.items()}
    for update in updates:
        for name, array in update.model.items():
            sums[name].add_(torch.from_numpy(array), alpha=update.examples / total)
    return sums


class FlowerRecords:
    """Updates as Flower's strategies get them. They are made once and kept."""

    def __init__(self, updates: Sequence[Update]) -> None:
        self._records = {
            id(update): RecordDict(
                {
                    "arrays": ArrayRecord({name: Array(np.asarray(array)) for name, array in update.model.items()}),
                    "metrics": MetricRecord({"num-examples": update.examples}),
                }
            )
            for update in updates
        }

    def aggregate(self, updates: Sequence[Update]) -> ArrayRecord:
        """Aggregate with FedAvg."""
        return aggregate_arrayrecords([self._records[id(update)] for update in updates], "num-examples")


def _nbytes(model: Model) -> int:
    return sum(array.nbytes for array in model.values())


def _cycle(updates: Sequence[Update], count: int) -> list[Update]:
    return [updates[i % len(updates)] for i in range(count)]


def _thread_s(contestant: Contestant, updates: Sequence[Update]) -> float:
    gc.collect()
    began_s = time.thread_time()
    contestant(updates)
    return time.thread_time() - began_s


def peak_bytes(contestant: Contestant, updates: Sequence[Update]) -> int:
    """Peak memory during the aggregation, minus the memory before it."""
    gc.collect()
    tracemalloc.start()
    before, _ = tracemalloc.get_traced_memory()
    contestant(updates)
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    return peak - before


def fedavg_rows(model: Model, updates: Sequence[Update], scale: BenchmarkSize) -> list[Row]:
    """Speed and memory of federated averaging, for each number of updates and each contestant."""
    flower = FlowerRecords(updates)
    contestants: dict[str, Contestant] = {
        "neurofed": lambda given: aggregate(rule("fedavg"), model, given, len(given)),
        "torch add_": torch_streaming,
        "flwr": flower.aggregate,
    }
    rows = []
    for count in scale.workers:
        given = _cycle(updates, count)
        best_s = dict.fromkeys(contestants, math.inf)
        for _ in range(scale.turns):
            for name, contestant in contestants.items():
                best_s[name] = min(best_s[name], _thread_s(contestant, given))
        for name, contestant in contestants.items():
            gb_per_s = count * _nbytes(model) / best_s[name] / 1e9
            extra = None if name == "torch add_" else peak_bytes(contestant, given) / _nbytes(model)
            rows.append({"fedavg": name, "updates": count, "gb_per_s": gb_per_s, "extra_models": extra})
    return rows


def rule_rows(model: Model, updates: Sequence[Update], scale: BenchmarkSize) -> list[Row]:
    """Speed and memory of every rule."""
    rows = []
    for name, count in itertools.product(BUILT_IN, scale.workers_all_rules):
        given = _cycle(updates, count)
        strategy = rule(name, _feasible_settings(name, count))

        gc.collect()
        tracemalloc.start()
        began_s = time.thread_time()
        _, memory = aggregate(strategy, model, given, count)
        gb_per_s = count * _nbytes(model) / (time.thread_time() - began_s) / 1e9
        extra = tracemalloc.get_traced_memory()[1] / _nbytes(model)
        tracemalloc.stop()
        rows.append(
            {
                "rule": name,
                "updates": count,
                "gb_per_s": gb_per_s,
                "extra_models": extra,
                "remembers_models": round(_nbytes(memory) / _nbytes(model), 3),
            }
        )
    return rows


def _feasible_settings(name: str, updates: int) -> dict[str, object]:
    """Settings with which a rule works for this number of updates."""
    return {"attackers": 0.1} if name == "bulyan" and updates >= 20 else {"attackers": 0.0} if name == "bulyan" else {}


def order_rows(tried: int) -> list[Row]:
    """Number of different results that several orders of arrival give, for every rule and for Flower's averaging."""
    model = random_model(np.random.default_rng(_SEED), 8)
    rows = []
    for name in BUILT_IN:
        count = 7 if name == "bulyan" else 5  # Bulyan needs at least 7
        updates = random_updates(model, count)
        orders = list(itertools.permutations(updates))
        random.Random(_SEED).shuffle(orders)  # noqa: S311
        results = {_model_digest(*aggregate(rule(name), model, order, count)) for order in orders[:tried]}
        rows.append({"rule": name, "updates": count, "orders": tried, "bit_patterns": len(results)})
    updates = random_updates(model, 5)
    flower = FlowerRecords(updates)
    patterns = {
        _model_digest({name: array.numpy() for name, array in flower.aggregate(order).items()})
        for order in itertools.islice(itertools.permutations(updates), tried)
    }
    return [*rows, {"rule": "flwr FedAvg", "updates": 5, "orders": tried, "bit_patterns": len(patterns)}]


def _model_digest(*models: Model) -> bytes:
    return b"".join(np.ascontiguousarray(array).tobytes() for model in models for array in model.values())


def check_targets(fedavg: Sequence[Row], rules: Sequence[Row], orders: Sequence[Row]) -> list[Row]:
    """The targets. Speed has none, because a sum is a negligible part of a round."""
    extra = [cast(float, row["extra_models"]) for row in fedavg if row["fedavg"] == "neurofed"]
    stateless = [cast(float, row["extra_models"]) for row in rules if row["remembers_models"] == 0]
    patterns = [int(row["bit_patterns"]) for row in orders if row["rule"] in BUILT_IN]
    return [
        must("FedAvg: peak extra memory, models", max(extra), "<=", 2.0 + _SCRATCH_MODELS),
        must("rules without memory: peak extra memory, models", max(stateless), "<=", 2.0 + _SCRATCH_MODELS),
        must(f"every rule: different models over {orders[0]['orders']} orders of arrival", max(patterns), "==", 1),
    ]


def main() -> None:
    """Run the benchmark."""
    options = parse_arguments(__doc__)
    scale = QUICK if options.quick else FULL
    torch.set_num_threads(1)
    model = random_model(np.random.default_rng(_SEED), scale.hidden)
    updates = random_updates(model, _DISTINCT_UPDATES)
    print(f"model: {_nbytes(model) / 1e6:.1f} MB; kernel: {'compiled' if native.library() else 'none, numpy'}")
    fedavg, rules, orders = (
        fedavg_rows(model, updates, scale),
        rule_rows(model, updates, scale),
        order_rows(scale.orders),
    )
    finish("aggregation", options, [_SEED], [*fedavg, *rules, *orders], check_targets(fedavg, rules, orders))


if __name__ == "__main__":
    main()
