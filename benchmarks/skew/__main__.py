"""Five workers with even classes, Dirichlet 0.1, or two classes each, on subsets of CIFAR-10, blood cells and gestures.

Each run has its preset's rounds, and is scored before and after its last sums. Plain FedAvg is the default before them.
One seed with two classes a worker chooses FedProx's mu on validation data. The central worker has all examples, and the
same epochs. Further trials on validation data try SGD, and last sums for `traffic-signs` and `events`.
CIFAR-10 is learned by the whole ResNet-18. The suite's benchmark `skew` has the network of the preset.
"""

from __future__ import annotations

import statistics
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import torch
from support.results import finish, must

from benchmarks.pretrained.federation import open_work_folder
from benchmarks.real_video import clip_sets
from benchmarks.skew.runs import train
from benchmarks.skew.subsets import CENTRAL, DIRICHLET, EVEN, FEW_CLASSES, Subset
from benchmarks.support.ledger import Ledger, Row, make_parser
from worker.memory import reuse_heap
from workloads.training.last_sums import create_readout_sums

_SUMS = {"last_sums": "true"}
_CIFAR = Subset("cifar10", 1600, "resnet18-counts", settings={"head": "last-stage"})
_SUBSETS = (_CIFAR, Subset("blood", 400, "fine-tuned"), Subset(clip_sets.GESTURES, 100, "fine-tuned", "tclsta"))
_SIGNS = Subset("gtsrb32", 1000, "traffic-signs", settings={**_SUMS, "partition": "iid"})
_EVENTS = Subset(clip_sets.SIGNS, 200, "events", "tclsta", {"sensor": "128x128", "rounds": "10"})
_QUICK = Subset("digits", 200, "tiny", settings=_SUMS)
_SGD = {"optimizer": "sgd", "lr": "0.02"}
_MUS = (0.01, 0.1, 1.0)
_LEAST_ACCURACY = 0.52
"""On CIFAR-10, with two classes a worker."""


@dataclass(frozen=True, slots=True)
class SkewStudy:
    """The rows of one subset."""

    ledger: Ledger
    work: Path
    subset: Subset

    def compare_methods(self, seeds: Sequence[int], *, only_default: bool) -> Iterator[Row]:
        """The default, the trials of mu, FedProx and the central worker."""
        cases = [(split, seed) for seed in seeds for split in (FEW_CLASSES, DIRICHLET, EVEN)]
        yield from (self.measure("default", split, seed, "test") for split, seed in cases)
        if only_default:
            return
        trials = [self.measure("trial of FedProx", FEW_CLASSES, seeds[0], "validation", mu) for mu in _MUS]
        yield from trials
        mu = max(trials, key=lambda row: row["accuracy"] + row["accuracy_before_sums"])["mu"]
        yield from (self.measure("FedProx", split, seed, "test", mu) for split, seed in cases)
        yield from (self.measure("default", CENTRAL, seed, "test") for seed in seeds)

    def try_last_sums(self) -> list[Row]:
        """With even and with skewed classes."""
        return [self.measure("trial of last sums", split, 0, "validation") for split in (EVEN, FEW_CLASSES)]

    def try_sgd(self) -> list[Row]:
        """Both optimizers, with two classes a worker."""
        adam = self.measure("trial of Adam", FEW_CLASSES, 0, "validation")
        return [adam, self.measure("trial of SGD", FEW_CLASSES, 0, "validation", settings=_SGD)]

    def measure(
        self, variant: str, split: str, seed: int, part: str, mu: float = 0.0, settings: Mapping[str, str] | None = None
    ) -> Row:
        """The row of one run, scored on this part of the data."""
        key = {"variant": variant, "set": self.subset.name, "split": split, "seed": seed, "scored_on": part, "mu": mu}
        return self.ledger.once(key, partial(self._train, split, seed, part, mu, settings or {}), needed=True)

    def _train(self, split: str, seed: int, part: str, mu: float, settings: Mapping[str, str]) -> Row:
        folder = self.subset.create_parts(self.work)
        with train(self.subset, self.subset.divide(self.work, split, seed), seed, settings, mu) as run:
            if self.subset is _EVENTS:  # its sums are too large for a run. Their totals are the same in one place
                run.use_folder(folder / "train", held_out=False)
                sums = create_readout_sums(run.task, 1, 1)
                sums.apply_totals(run.kept, 0, sums.compute(run.kept.eval(), 0, 0, 1, lambda *_: None))
            after, before = run.score(folder / part)
            return {"accuracy": after, "accuracy_before_sums": before, "scored_examples": len(run.task.data.test)}


def list_targets(rows: Sequence[Row], name: str) -> list[Row]:
    """The aims of the default on one subset."""

    def average(split: str, figure: str = "accuracy") -> float:
        chosen = [row for row in rows if (row["variant"], row["set"], row["split"]) == ("default", name, split)]
        return statistics.fmean(row[figure] for row in chosen)

    return [
        must(f"{name}, {FEW_CLASSES}, accuracy", average(FEW_CLASSES), ">=", _LEAST_ACCURACY),
        must(f"{name}, {DIRICHLET}, accuracy", average(DIRICHLET), ">=", 0.48),
        must(f"{name}, {EVEN}, gain of the last sums", average(EVEN) - average(EVEN, "accuracy_before_sums"), ">=", 0),
    ]


def main() -> None:
    """Measure what the ledger does not have yet."""
    parser = make_parser(__doc__)
    parser.add_argument("--only-aims", action="store_true", help="only the trials, and the default on CIFAR-10")
    options = parser.parse_args()
    seeds = (0,) if options.quick else (0, 1, 2)
    subsets = (_QUICK,) if options.quick else _SUBSETS
    torch.set_num_threads(1)
    reuse_heap()
    with open_work_folder(options.keep) as work:
        study = partial(SkewStudy, Ledger.open(options.keep), work)
        rows = study(subsets[0]).try_sgd()
        if not options.quick:
            rows += [*study(_SIGNS).try_last_sums(), *study(_EVENTS).try_last_sums()]
        for subset in subsets[:1] if options.only_aims else subsets:
            rows += study(subset).compare_methods(seeds, only_default=options.only_aims)
    finish("skew", options, seeds, rows, list_targets(rows, subsets[0].name))


if __name__ == "__main__":
    main()
