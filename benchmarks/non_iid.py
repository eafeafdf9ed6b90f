"""Non-IID data x aggregation rules: accuracy if each worker sees only a few classes, with an upper and a lower bound.

This is real training in one process: each worker trains its part of the data on an emulated chip, as in `neurofed run`,
and the aggregator's rule combines the models. Only the network is left out, which does not change any bit. All models
get the same number of training steps. `video` is the workload video-classification. `N-MNIST` are real
event recordings of `NEUROFED_DATA` for the workload tclsta, with one fold for each seed.

    centralised   the upper bound: one worker has all clips. Its optimizer starts new in each round, as in the others
    local-only    the lower bound: each worker trains alone, with the steps of all. The mean accuracy of the workers

Accuracy is on the test data, which has all classes, after the last round: mean, minimum and maximum over the seeds. The
rules' settings were not optimised, except `lr` of fedadam (three values on one seed). Other settings may be better. The
proofs for SCAFFOLD are for plain gradient steps. So two rows use SGD (momentum 0.9) on the workers.
"""

from __future__ import annotations

import statistics
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from types import MappingProxyType
from typing import Any

from support.datasets import nmnist_folds
from support.results import finish

from benchmarks.support.ledger import Row, in_parallel, make_parser
from benchmarks.support.rounds import LocalFederation
from neurofed import metrics
from neurofed.v1.control_pb2 import RunSpec
from server.aggregation import rule
from server.aggregation.base import Model, Rule
from workloads import registry
from workloads.base import FederatedTask
from workloads.training.parameters import load_state

CENTRALISED, LOCAL = "centralised", "local-only"
PARTITIONS: Mapping[str, Mapping[str, str]] = {
    "iid": {"partition": "iid"},
    "dirichlet-0.5": {"partition": "dirichlet", "alpha": "0.5"},
    "dirichlet-0.1": {"partition": "dirichlet", "alpha": "0.1"},
    "two-classes": {"partition": "classes", "classes_per_worker": "2"},
}


@dataclass(frozen=True, slots=True)
class Variant:
    """A rule with its settings, and the workers' optimizer if it is not the workload's own, which is Adam."""

    rule: str
    settings: Mapping[str, float] = field(default_factory=dict)
    workload: Mapping[str, str] = field(default_factory=dict)


_SGD = {"optimizer": "sgd", "lr": "0.02"}
RULES: Mapping[str, Variant] = {
    "fedavg": Variant("fedavg"),
    "fedprox": Variant("fedprox", {"mu": 0.1}),
    "scaffold": Variant("scaffold"),
    "fedadam": Variant("fedadam", {"lr": 0.1}),
    "fedavg, sgd": Variant("fedavg", workload=_SGD),
    "scaffold, sgd": Variant("scaffold", workload=_SGD),
}


@dataclass(frozen=True, slots=True)
class BenchmarkSize:
    """Amount of work in the benchmark."""

    preset: str
    workers: int
    rounds: int
    partitions: tuple[str, ...]
    seeds: tuple[int, ...]
    settings: Mapping[str, str] = field(default_factory=dict)
    folds: Sequence[Path] = ()
    """Folders of N-MNIST, one for each seed. Without them, the data are moving digits."""

    @property
    def data(self) -> str:
        """Name of the data."""
        return "N-MNIST" if self.folds else "video"


FULL = BenchmarkSize("small", 6, 10, tuple(PARTITIONS), (0, 1, 2))
"""Six workers, so that each has two of the twelve classes."""
RECORDINGS = BenchmarkSize("nmnist", 5, 10, tuple(PARTITIONS)[1:], (0, 1, 2), {"schedule": "together"})
"""Five workers, so that each has two of the ten classes. All parts of the network are trained in every round."""
QUICK = BenchmarkSize(
    "tiny", 3, 2, ("two-classes",), (0,), {"train_clips": "48", "test_clips": "24", "local_epochs": "1"}
)
QUICK_RECORDINGS = BenchmarkSize("nmnist", 5, 1, ("two-classes",), (0,), {"schedule": "together", "frames": "2"})


class Federation(LocalFederation[FederatedTask]):
    """Workers in this process.

    Args:
        scale: amount of work in the benchmark.
        partition: one of `PARTITIONS`.
        seed: seed of all random numbers.
        settings: settings of the workload. They replace those of scale and partition.
    """

    def __init__(
        self, scale: BenchmarkSize, partition: str, seed: int, settings: Mapping[str, str] = MappingProxyType({})
    ) -> None:
        run = RunSpec(workload="video-classification", preset=scale.preset, workers=scale.workers, seed=seed)
        run.settings.update({**scale.settings, **PARTITIONS[partition], **settings})
        if scale.folds:
            run.workload, run.settings["folder"] = "tclsta", str(scale.folds[seed])
        workload = registry.load(run.workload)
        task = workload.prepare(workload.settings(run.preset, dict(run.settings)), seed)
        super().__init__(run, task, scale.rounds, scale.workers)

    def accuracy(self, model: Model) -> float:
        """Accuracy on the test clips."""
        network = self.task.build_model()
        load_state(network, model)
        return self.task.evaluate(network)[metrics.ACCURACY]

    def alone(self, part: int, parts: int) -> float:
        """Accuracy of a worker that trains on one part and never sends anything."""
        return self.accuracy(self.train_alone(part, parts))

    def together(self, strategy: Rule[Any]) -> float:
        """Accuracy of the global model of a federation with this aggregation rule."""
        return self.accuracy(self.train(self.initial, rule=strategy))


def accuracy(scale: BenchmarkSize, partition: str, variant: str, seed: int) -> Row:
    """Accuracy of one variant: a rule, or one of the bounds."""
    chosen = RULES.get(variant, Variant(""))
    federation = Federation(scale, partition, seed, chosen.workload)
    if variant == CENTRALISED:
        value = federation.alone(0, 1)
    elif variant == LOCAL:
        value = statistics.mean(federation.alone(part, scale.workers) for part in range(scale.workers))
    else:
        value = federation.together(rule(chosen.rule, dict(chosen.settings)))
    return {"accuracy": value}


def list_variants(scale: BenchmarkSize) -> list[tuple[str, str]]:
    """The variants to measure. With centralised data, the partition makes no difference, so it is measured once."""
    rules = [(partition, name) for partition in scale.partitions for name in (*RULES, LOCAL)]
    return [(scale.partitions[0], CENTRALISED), *rules]


def make_table(data: str, wanted: Sequence[tuple[str, str]], values: Sequence[Sequence[float]]) -> list[dict[str, Any]]:
    """A row for each variant, from its accuracies by seed."""
    return [
        {
            "data": data,
            "partition": "none" if name == CENTRALISED else partition,
            "variant": name,
            "settings": dict(RULES[name].settings) if name in RULES else {},
            "accuracy_measured": statistics.mean(found),
            "least": min(found),
            "most": max(found),
        }
        for (partition, name), found in zip(wanted, values, strict=True)
    ]


def measure_table(scale: BenchmarkSize, keep: Path | None) -> list[dict[str, Any]]:
    """The table for one data set."""
    wanted = list_variants(scale)
    jobs = [
        (
            {"data": scale.data, "partition": partition, "variant": name, "seed": seed},
            partial(accuracy, scale, partition, name, seed),
        )
        for partition, name in wanted
        for seed in scale.seeds
    ]
    found, seeds = [row["accuracy"] for row in in_parallel(keep, jobs)], len(scale.seeds)
    return make_table(scale.data, wanted, [found[start : start + seeds] for start in range(0, len(found), seeds)])


def main() -> None:
    """Run the benchmark."""
    options = make_parser(__doc__).parse_args()
    scale, recorded = (QUICK, QUICK_RECORDINGS) if options.quick else (FULL, RECORDINGS)
    rows = measure_table(scale, options.keep)
    with nmnist_folds() as folds:
        if folds:
            rows += measure_table(replace(recorded, folds=folds), options.keep)
    finish("non_iid", options, scale.seeds, rows, [])


if __name__ == "__main__":
    main()
