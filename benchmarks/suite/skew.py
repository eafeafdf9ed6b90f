"""Five workers train `resnet18-counts` on CIFAR-10 (JPEG), with two classes each or split evenly; 35 CPU minutes.

The runs on 8000 images are scored on 4000 test images, and those on all images on all of them. Round 0 is the untrained
network with a head refit. The baselines are the same network with ReLUs, and the whole ResNet-18 (`head=last-stage`).
The whole network's rows for all images are those of the record `binary_resnet`, and have `stored_in`.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from statistics import fmean

import torch
from support.results import finish, must

from benchmarks.binary_resnet.boards import BOARD_MIB, measure_peak_mib
from benchmarks.binary_resnet.relu_twin import RELU_TWIN
from benchmarks.binary_resnet.runs import COUNTS, Federation, deal_images, unpack_cifar10
from benchmarks.pretrained.federation import describe_run, open_work_folder
from benchmarks.pretrained.photos import PhotoSet
from benchmarks.skew.round_0 import score_round_0
from benchmarks.skew.runs import train
from benchmarks.skew.subsets import EVEN, FEW_CLASSES, Subset
from benchmarks.support.ledger import Ledger, Row, make_parser, mean_of, subtract
from worker.memory import reuse_heap
from workloads import registry

PRESET, ROUND_0, RELU, WHOLE, MEMORY = "preset", "round 0", "ReLU", "whole ResNet-18", "memory"
SOME, ALL = "8000 images", "all images"
_PARTS = "some", "whole", "memory", "all", "relu"
_SUBSET = Subset("cifar10", 8000, "resnet18-counts", scored=4000)
_QUICK = Subset("digits", 200, "resnet18-counts", settings={"weights": "random", "width": "0.0625", "rounds": "1"})
_RECORD = Path(__file__).parents[1] / "records" / "binary_resnet.json"


@dataclass(frozen=True, slots=True)
class _Study:
    """Measures the rows. `photos` has all images, and `subset` some of them."""

    ledger: Ledger
    work: Path
    subset: Subset
    photos: PhotoSet

    def train_on_some(self, variant: str, split: str, seed: int) -> Row:
        key = {"variant": variant, "set": SOME, "split": split, "seed": seed}
        return self.ledger.once(key, partial(self._train_on_some, variant, split, seed), needed=True)

    def _train_on_some(self, variant: str, split: str, seed: int) -> Row:
        subset = replace(self.subset, workload=RELU_TWIN.name) if variant == RELU else self.subset
        parts, changes = self.subset.divide(self.work, split, seed), {"head": "last-stage"} if variant == WHOLE else {}
        with registry.provide(RELU_TWIN), train(subset, parts, seed, changes) as run:
            after, before = run.score(self.subset.create_parts(self.work) / "test")
        costs = {"training_j_modelled": run.energy_j, "worker_bytes_up": run.bytes_up / subset.workers}
        return {"accuracy": after, "accuracy_before_sums": before, **costs}

    def train_on_all(self, seed: int) -> Row:
        federation = Federation(COUNTS, self.subset.settings, deal_images(self.photos), self.work, seed=seed)
        key = {"variant": PRESET, "set": ALL, "split": EVEN, "seed": seed}
        return self.ledger.once(key, partial(federation.test, self.photos), needed=True)

    def score_round_0(self, images: str, seed: int) -> Row:
        def score() -> Row:
            folder = self.photos.folder if images == ALL else self.subset.create_parts(self.work)
            classes = {"classes": ",".join(self.photos.classes)}
            settings = registry.resolve_settings(
                describe_run(self.subset.preset, seed, {**self.subset.settings, **classes})
            )
            return {"accuracy": score_round_0(settings, seed, folder / "train", folder / "test")}

        return self.ledger.once({"variant": ROUND_0, "set": images, "seed": seed}, score, needed=True)

    def measure_memory(self) -> Row:
        def run_workers() -> Row:
            return {"worker_peak_mib": measure_peak_mib(self.photos, self.subset.settings)}

        return self.ledger.once({"variant": MEMORY, "seed": 0}, run_workers, needed=True)


def _load_whole_network_rows() -> list[Row]:
    """The stored runs of the whole ResNet-18 on all images."""
    stored = json.loads(_RECORD.read_text())["rows"]
    key = {"variant": WHOLE, "set": ALL, "split": EVEN, "stored_in": _RECORD.stem}
    figures = "seed", "accuracy", "training_j_modelled"
    return [
        key | {name: row[name] for name in figures}
        for row in stored
        if (row["variant"], row["network"]) == ("counts", COUNTS)
    ]


def list_targets(rows: Sequence[Row], seeds: int) -> list[Row]:
    """The `must` rows. An accuracy counts as measured once all seeds have it."""

    def average(figure: str, variant: str, images: str, split: str) -> float | None:
        key = {"variant": variant, "set": images, "split": split}
        values = [row[figure] for row in rows if key.items() <= row.items()]
        return fmean(values) if len(values) >= (seeds if figure == "accuracy" else 1) else None

    def compare_energy(images: str, split: str) -> Row:
        ours_j, whole_j = (average("training_j_modelled", variant, images, split) for variant in (PRESET, WHOLE))
        ratio = ours_j / whole_j if ours_j and whole_j else None
        return must(f"{images}, modelled energy of the run over that of the {WHOLE}", ratio, "<=", 1)

    gain = subtract(average("accuracy", PRESET, ALL, EVEN), average("accuracy", WHOLE, ALL, EVEN))
    uploaded_bytes = average("worker_bytes_up", PRESET, SOME, FEW_CLASSES)
    return [
        must(f"{SOME}, {FEW_CLASSES}, accuracy", average("accuracy", PRESET, SOME, FEW_CLASSES), ">=", 0.68),
        must(f"{SOME}, {EVEN}, accuracy", average("accuracy", PRESET, SOME, EVEN), ">=", 0.72),
        must(f"{ALL}, accuracy minus that of the {WHOLE}", gain, ">=", 0),
        compare_energy(SOME, FEW_CLASSES),
        compare_energy(ALL, EVEN),
        must(f"{ALL}, modelled energy of the run, J", average("training_j_modelled", PRESET, ALL, EVEN), "<=", 650),
        must("a worker's uploads, MB", uploaded_bytes and uploaded_bytes / 1e6, "<=", 25),
        must("a worker's peak memory, MiB", mean_of(rows, MEMORY, "worker_peak_mib"), "<=", BOARD_MIB),
    ]


def _measure_part(study: _Study, part: str, seeds: Sequence[int]) -> None:
    """One seed of the whole network suffices, because only its energy is a limit."""
    for seed in seeds if part in ("some", "all", "relu") else seeds[:1]:
        match part:
            case "some":
                study.train_on_some(PRESET, FEW_CLASSES, seed)
                study.train_on_some(PRESET, EVEN, seed)
                study.score_round_0(SOME, seed)
            case "whole":
                study.train_on_some(WHOLE, FEW_CLASSES, seed)
            case "memory":
                study.measure_memory()
            case "all":
                study.train_on_all(seed)
                study.score_round_0(ALL, seed)
            case "relu":
                study.train_on_some(RELU, EVEN, seed)


def main() -> None:
    """Measure what the ledger does not have yet."""
    parser = make_parser(__doc__)
    parser.add_argument("--only", nargs="*", choices=_PARTS, help="measure only these, and report all kept rows")
    options = parser.parse_args()
    seeds = (0,) if options.quick else (0, 1, 2)
    torch.set_num_threads(1)
    reuse_heap()  # as in a worker
    ledger = Ledger.open(options.keep)
    with open_work_folder(options.keep) as work:
        photos = PhotoSet.unpack("digits", work) if options.quick else unpack_cifar10(work)
        study = _Study(ledger, work, _QUICK if options.quick else _SUBSET, photos)
        for part in _PARTS if options.only is None else options.only:
            if not (options.quick and part == "memory"):
                _measure_part(study, part, seeds)
    rows = [*ledger.everything(), *_load_whole_network_rows()]
    finish("suite.skew", options, seeds, rows, list_targets(rows, len(seeds)))


if __name__ == "__main__":
    main()
