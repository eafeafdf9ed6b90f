"""Would the other classifiers with a head refit gain from the head of `resnet18-counts`? It takes 15 CPU minutes.

For each seed, one network computes the features of all examples once. The preset's way of fitting then makes three
heads: on the preset's features, on the means of 2x2 cells of two stages, and on both. Each seed has other validation
examples, and no test example is read.

A trained network is that of a simulated run of five workers, with even classes or with two classes each. It has trained
with the preset's head. The statistics of a frozen network do not depend on the partition, so one row stands for all.

A head gains if its mean gain over the seeds exceeds the standard deviation of these gains.
"""

from __future__ import annotations

import functools
import itertools
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from statistics import fmean, stdev
from typing import Any

import torch
from support.results import finish, must
from torch import Tensor

from benchmarks.pretrained.federation import describe_run, open_work_folder, write_tiny_backbone
from benchmarks.real_video.clip_sets import FILMS, GESTURES
from benchmarks.skew.runs import train
from benchmarks.skew.subsets import EVEN, FEW_CLASSES, Subset
from benchmarks.stage_heads import features
from benchmarks.stage_heads.features import Features
from benchmarks.support.ledger import Ledger, Row, make_parser
from worker.memory import reuse_heap
from workloads import registry
from workloads.pretrained.statistics import DETECTOR_RIDGE, FeatureStatistics
from workloads.tclsta.pretrained.model import FINE_RIDGE

FROZEN = "frozen"
PRESET, TWO_STAGES, BOTH = "preset", "two_stages", "both"
_MAX_FEATURES = 3600
"""The statistics of a larger head would take over 50 MB on each worker, so it is no candidate."""
_DISCRIMINANT, _TUNED_RIDGE, _FIXED_RIDGE = {"discriminant": True}, {"tune_ridge": True}, {"tune_ridge": False}


@dataclass(frozen=True, slots=True)
class Case:
    """A network on a subset. `fit` has the options of `FeatureStatistics.apply_totals` with which its preset fits."""

    network: str
    subset: Subset
    describe: Callable[[Any, Any, Path], Features]
    fit: dict[str, Any]
    splits: Sequence[str] = (FROZEN,)


def list_cases(work: Path, *, quick: bool) -> list[Case]:
    """The videos come first."""
    trained = EVEN, FEW_CLASSES
    signs = Subset("gtsrb32", 1000, "traffic-signs", settings={"partition": "iid"}, scored=500)
    small = Case("traffic-signs", signs, features.describe_with_small_network, _DISCRIMINANT, trained)
    photos = Case(
        "images, pretrained", Subset("trashnet", 500, "pretrained"), features.describe_with_backbone, _TUNED_RIDGE
    )
    if quick:
        tiny = {"backbone": write_tiny_backbone(work), "size": "32"}
        return [
            replace(
                small,
                subset=replace(
                    signs, name="digits", examples=100, settings={"partition": "iid", "rounds": "1"}, scored=50
                ),
            ),
            replace(photos, subset=Subset("digits", 100, "pretrained", settings=tiny, scored=50)),
        ]
    gestures, films = Subset(GESTURES, 120, "fine-tuned", "tclsta"), Subset(FILMS, 200, "fine-tuned", "tclsta")
    cells = Subset("blood", 400, "fine-tuned", scored=500)
    return [
        Case("videos, motion stream", gestures, features.describe_motion, _DISCRIMINANT, trained),
        Case("videos, motion stream", films, features.describe_motion, _DISCRIMINANT),
        Case("videos, pretrained", replace(films, preset="pretrained"), features.describe_frames, _FIXED_RIDGE),
        small,
        Case("images, fine-tuned", cells, features.describe_with_backbone, _DISCRIMINANT, trained),
        photos,
        replace(photos, network="images, clip", subset=replace(photos.subset, preset="clip")),
        Case("videos, clip", replace(films, preset="clip"), features.describe_frames, _FIXED_RIDGE),
    ]


class Screen:
    """Measures the rows of one case. A frozen network and its features serve all seeds."""

    def __init__(self, case: Case, work: Path) -> None:
        self._case, self._work = case, work
        self._describe_frozen: Callable[[Path], Features] | None = None

    def measure(self, split: str, seed: int) -> Row:
        """The validation accuracy of each head."""
        subset = replace(self._case.subset, fold=seed)
        folder = subset.create_parts(self._work)
        if split == FROZEN:
            self._describe_frozen = self._describe_frozen or self._open_frozen(folder)
            return self._compare_heads(folder, self._describe_frozen)
        with train(subset, subset.divide(self._work, split, seed), seed, {}) as run:
            return self._compare_heads(folder, functools.partial(self._case.describe, run.task, run.averaged.eval()))

    def _open_frozen(self, folder: Path) -> Callable[[Path], Features]:
        subset = self._case.subset
        changes = {**subset.settings, "classes": ",".join(_list_classes(folder))}
        settings = registry.resolve_settings(describe_run(subset.preset, 0, changes, subset.workload))
        task: Any = registry.load(subset.workload).prepare(settings, 0)
        return functools.cache(functools.partial(self._case.describe, task, task.build_model().eval()))

    @torch.no_grad()
    def _compare_heads(self, folder: Path, describe: Callable[[Path], Features]) -> Row:
        classes = _list_classes(folder)
        (fitted, labels), (scored, answers) = (
            _read_part(folder / part, classes, describe) for part in ("train", "validation")
        )
        row: Row = {"training_examples": len(labels), "validation_examples": len(answers)}
        for head, x in fitted.items():
            if x.shape[2] <= _MAX_FEATURES:
                predicted = self._fit_and_predict(x, labels, scored[head][:, 0], len(classes))
                row |= {
                    f"accuracy_{head}": float((predicted == answers).double().mean()),
                    f"features_{head}": x.shape[2],
                }
        return row

    def _fit_and_predict(self, fitted: Tensor, labels: Tensor, scored: Tensor, classes: int) -> Tensor:
        ridge = FINE_RIDGE if self._case.fit is _FIXED_RIDGE else DETECTOR_RIDGE
        statistics = FeatureStatistics(fitted.shape[2], classes, float(fitted.abs().max()), ridge)
        totals = statistics.compute_sums(0, [(fitted.flatten(0, 1), labels.repeat_interleave(fitted.shape[1]))])
        head = statistics.apply_totals(0, totals, **self._case.fit)
        assert head is not None
        predicted: Tensor = (statistics(scored) @ head.weight.T + head.bias).argmax(1)
        return predicted


def _list_classes(folder: Path) -> list[str]:
    return sorted(path.name for path in (folder / "train").iterdir())


def _read_part(
    folder: Path, classes: Sequence[str], describe: Callable[[Path], Features]
) -> tuple[dict[str, Tensor], Tensor]:
    """The features (examples, copies, F) of each head, and the classes of the examples."""
    files = [(file, label) for label, name in enumerate(classes) for file in sorted((folder / name).rglob("*.*"))]
    preset, two_stages = map(torch.stack, zip(*(describe(file.resolve()) for file, _ in files), strict=True))
    heads = {PRESET: preset, TWO_STAGES: two_stages, BOTH: torch.cat([preset, two_stages], 2)}
    return heads, torch.tensor([label for _, label in files])


def summarise_gains(rows: Sequence[Row]) -> Iterator[Row]:
    """For each case and candidate, the mean and the standard deviation of the seeds' gains, in points."""
    names = "network", "set", "split"
    for values in dict.fromkeys(tuple(row[name] for name in names) for row in rows):
        key = dict(zip(names, values, strict=True))
        seeds = [row for row in rows if key.items() <= row.items()]
        for head in (one for one in (TWO_STAGES, BOTH) if f"accuracy_{one}" in seeds[0]):
            gains = [100 * (row[f"accuracy_{head}"] - row[f"accuracy_{PRESET}"]) for row in seeds]
            yield key | {"head": head, "gain_points": fmean(gains), "spread_points": stdev(gains) if gains[1:] else 0.0}


def main() -> None:
    """Measure what the ledger does not have yet."""
    parser = make_parser(__doc__)
    parser.add_argument("--only", nargs="*", metavar="NETWORK", help="measure only these, and report all kept rows")
    options = parser.parse_args()
    seeds = (0,) if options.quick else (0, 1, 2)
    torch.set_num_threads(1)
    reuse_heap()
    ledger = Ledger.open(options.keep)
    with open_work_folder(options.keep) as work:
        cases = list_cases(work, quick=options.quick)
        networks = list(dict.fromkeys(case.network for case in cases))
        if unknown := set(options.only or ()) - set(networks):
            parser.error(f"--only: no network is named {min(unknown)!r}; choose from {networks}")
        for case in (one for one in cases if options.only is None or one.network in options.only):
            screen = Screen(case, work)
            for split, seed in itertools.product(case.splits, seeds):
                key = {"network": case.network, "set": case.subset.name, "split": split, "seed": seed}
                ledger.once(key, functools.partial(screen.measure, split, seed), needed=True)
    rows = ledger.everything()
    gains = list(summarise_gains(rows))
    name = "{network}, {set}, {split}, {head}: points gained beyond the spread"
    targets = [must(name.format(**one), one["gain_points"] - one["spread_points"], "<=", 0) for one in gains]
    finish("stage_heads", options, seeds, [*rows, *gains], targets)


if __name__ == "__main__":
    main()
