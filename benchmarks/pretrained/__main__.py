"""The preset `pretrained` on photos of waste and of steel, against the ReLU network and against Flower's fine-tuning.

Five workers train on nine tenths of 1000 images, and hold out the rest. Accuracy is that of the last model on 400 test
images. The preset's own rows use real processes and cold caches; its variants are simulated and share the features.
This takes about one CPU hour. `--keep FILE` keeps the rows in FILE, and the caches and the peer's models (1 GB) in a
folder beside it. Start only one process. With --quick, the images are digits and the backbone is tiny and random.
`python -m benchmarks.pretrained.figure` draws the results.
"""

from __future__ import annotations

import itertools
import statistics
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import torch
from support.results import finish, must

from benchmarks.pretrained import features
from benchmarks.pretrained.federation import (
    describe_run,
    open_work_folder,
    run_in_processes,
    simulate,
    write_tiny_backbone,
)
from benchmarks.pretrained.flower_peer import FlowerPeer
from benchmarks.pretrained.photos import PARTITIONS, PhotoSet
from benchmarks.pretrained.relu import measure_frozen_relu
from benchmarks.support.ledger import Ledger, Row, make_parser
from neuro_engine.models.pretrained import DEFAULT_BACKBONE, DEFAULT_SPIKES, MAX_SPIKES
from neurofed.scoring.scores import GroupSums
from workloads.image_classification import WORKLOAD
from workloads.readers.squares import SquareReader

OURS, LARGE, RANDOM, CONV3, FLOWER = "pretrained", "ResNet-50", "random head", "conv3", "Flower"
TRAINED, RELU, LARGE_RELU = "head after five rounds", "frozen ReLU ResNet-18", "frozen ReLU ResNet-50"
_SKEWED = tuple(PARTITIONS)[1:]
_TUNING_ROUNDS = 2
_STATED = "stated sizes"
_BALANCING = ((OURS, "default"), (OURS, "no balancing"), ("small", "default"), ("small", _STATED))


@dataclass(frozen=True, slots=True)
class Plan:
    """What is measured. The variants are trained on the first set."""

    sets: Sequence[str] = ("trashnet", "steel")
    seeds: Sequence[int] = (0, 1, 2)
    backbone: str = DEFAULT_BACKBONE
    large_backbone: str = "timm/resnet50.a1_in1k"
    fewer_spikes: Sequence[int] = (3, 7, 15)
    settings: Mapping[str, str] = field(default_factory=dict)
    """What differs from the presets."""
    peer_cpu_s: float = 400.0
    """Many times what the preset takes, so that the peer gets to train all layers for some rounds."""
    random_rounds: str = "20"
    trained_rounds: str = "5"


def plan_quickly(work: Path) -> Plan:
    """One seed with a tiny backbone."""
    file = write_tiny_backbone(work)
    return Plan(("digits",), (0,), file, file, (), {"size": "32", "rounds": "1"}, 0.0, "1", "1")


class Benchmark:
    """Measures the rows of a plan that the ledger does not have yet."""

    def __init__(self, plan: Plan, ledger: Ledger, work: Path) -> None:
        self._plan, self._ledger, self._work = plan, ledger, work
        self.sets = [PhotoSet.unpack(name, work) for name in plan.sets]
        self._settings = {**plan.settings, "backbone": plan.backbone}
        self._large = {"backbone": plan.large_backbone, "stages": "3"}  # by leave-one-out on the training images
        self._reader = SquareReader.from_settings(WORKLOAD.settings(OURS, self._settings))

    def measure(self) -> None:
        """Measure everything. The rows that fill the shared caches come first."""
        plan, first = self._plan, self.sets[0]
        for seed in plan.seeds:  # a split's hard links change the files' times, which would empty the caches
            for photos in self.sets:
                for partition in PARTITIONS if photos is first else ("IID",):
                    photos.split(seed, partition)
        for seed in plan.seeds:
            for photos in self.sets:
                run = describe_run(OURS, seed, self._settings)
                self._once(OURS, photos, partial(run_in_processes, run, photos.split(seed)), seed=seed)
            self._once(
                RANDOM, first, partial(self._simulate, seed, start="random", rounds=plan.random_rounds), seed=seed
            )
            self._once(TRAINED, first, partial(self._train_head, seed), seed=seed)
            for partition in _SKEWED:
                self._once(partition, first, partial(self._simulate, seed, partition), seed=seed)
        for photos, other in zip(self.sets, reversed(self.sets), strict=True):
            self._once("detector", photos, partial(features.measure_detector, photos, other, self._settings))
            self._once(RELU, photos, partial(measure_frozen_relu, photos, plan.backbone, self._reader))
        self._measure_peer()
        for seed in plan.seeds:
            self._once(LARGE, first, partial(self._simulate, seed, **self._large), seed=seed)
        self._measure_trade_off()
        for seed, (preset, balancing) in itertools.product(plan.seeds, _BALANCING):
            train = partial(self._score_balancing, preset, balancing, seed)
            self._once("balancing", first, train, preset=preset, balancing=balancing, seed=seed)

    def _measure_peer(self) -> None:
        photos = self.sets[0]
        peer = FlowerPeer(self._ledger, self._work / "flower", photos, self._plan.backbone, self._reader)
        lr = peer.tune_lr(_TUNING_ROUNDS)
        for seed in self._plan.seeds:
            self._once(FLOWER, photos, partial(peer.measure, lr, seed, self._plan.peer_cpu_s), seed=seed)

    def _measure_trade_off(self) -> None:
        plan, photos = self._plan, self.sets[0]
        cuts = {f"{n} spikes": {"spikes": str(n)} for n in (*plan.fewer_spikes, DEFAULT_SPIKES)}
        for name, changed in {**cuts, LARGE: self._large}.items():
            self._once("cuts", photos, partial(features.measure_cuts, photos, self._settings | changed), of=name)
        # With so many spikes, the conversion stands for the ReLU network on the same chip
        exact = self._settings | {"spikes": str(MAX_SPIKES)}
        self._once("ReLU energy", photos, lambda: {"image_j_modelled": features.model_backbone_energy_j(photos, exact)})
        for chip, batch in itertools.product(("core20_28nm", "core32_28nm"), (1, 10)):
            compare = partial(features.compare_energies, photos, self._settings, chip, batch)
            self._once("energies", photos, compare, chip=chip, batch=batch)
        for seed in plan.seeds:
            self._once(CONV3, photos, partial(self._train_conv3, seed), seed=seed)
        self._once(LARGE_RELU, photos, partial(measure_frozen_relu, photos, plan.large_backbone, self._reader))

    def _once(self, variant: str, photos: PhotoSet, work: Callable[[], Row], **more: object) -> None:
        self._ledger.once({"variant": variant, "set": photos.name, **more}, work, needed=True)

    def _simulate(self, seed: int, partition: str = "IID", **changed: str) -> Row:
        run = describe_run(OURS, seed, self._settings | changed)
        return {"accuracy": simulate(run, self.sets[0].split(seed, partition), self._work / "run").accuracy}

    def _train_head(self, seed: int) -> Row:
        """The last round, also where the run goes back to round 0."""
        run = describe_run(OURS, seed, self._settings | {"rounds": self._plan.trained_rounds})
        return {
            "accuracy": simulate(run, self.sets[0].split(seed), self._work / "run").report["rounds"][-1]["accuracy"]
        }

    def _train_conv3(self, seed: int) -> Row:
        photos, settings = self.sets[0], self._plan.settings
        run = simulate(describe_run("small", seed, settings), photos.split(seed), self._work / "run")
        return {"accuracy": run.accuracy, "image_j_modelled": features.model_network_energy_j(photos, run)}

    def _score_balancing(self, preset: str, balancing: str, seed: int) -> Row:
        settings = self._settings if preset == OURS else self._plan.settings
        counts = ",".join(map(str, self.sets[0].list_training().labels.bincount().tolist()))
        sizes = {"default": "", "no balancing": "even", _STATED: counts}[balancing]
        run = describe_run(preset, seed, {**settings, "class_sizes": sizes})
        quality = simulate(run, self.sets[0].split(seed), self._work / "run").report["quality"]
        return {name: quality[name] for name in ("accuracy", "balanced_accuracy")}


def _select(rows: Sequence[Row], variant: str, name: str) -> list[Row]:
    return [row for row in rows if (row["variant"], row.get("set")) == (variant, name)]


def _average(rows: Sequence[Row], variant: str, name: str, figure: str = "accuracy") -> float:
    return float(statistics.mean(row[figure] for row in _select(rows, variant, name)))


def summarise(rows: Sequence[Row], sets: Sequence[PhotoSet]) -> Iterator[Row]:
    """The means over the seeds. An accuracy's 95 % interval is that of the test set's size."""
    for photos in sets:
        train, test = photos.list_training().labels, photos.list_test().labels
        lines: dict[str, Row] = {"largest class": {"accuracy": float((test == train.mode().values).double().mean())}}
        for variant in (CONV3, OURS, TRAINED, RANDOM, *_SKEWED, RELU, FLOWER, LARGE, LARGE_RELU):
            if mine := _select(rows, variant, photos.name):
                figures = [name for name in ("accuracy", "run_cpu_s", "bytes") if name in mine[0]]
                lines[variant] = {name: _average(rows, variant, photos.name, name) for name in figures}
        for variant, line in lines.items():
            correct = round(line["accuracy"] * len(test))
            low, high = GroupSums.from_groups((1, int(index < correct)) for index in range(len(test))).interval
            yield {"mean_of": variant, "set": photos.name, **line, "low": low, "high": high}


def list_points(rows: Sequence[Row], name: str) -> Iterator[Row]:
    """The points of the figure."""
    for network, variant, energy_of in ((CONV3, CONV3, CONV3), ("ReLU ResNet-18", RELU, "ReLU energy")):
        energy_j = _average(rows, energy_of, name, "image_j_modelled")
        yield {"network": network, "accuracy": _average(rows, variant, name), "image_j_modelled": energy_j}
    for row in _select(rows, "cuts", name):
        for stages, (accuracy, energy_j) in enumerate(zip(row["accuracies"], row["image_j_modelled"], strict=True), 1):
            yield {"network": row["of"], "stages": stages, "accuracy": accuracy, "image_j_modelled": energy_j}


def list_targets(rows: Sequence[Row], names: Sequence[str]) -> Iterator[Row]:
    """The targets. Accuracies are means over the seeds; time and memory are the largest of any seed."""
    first, average = names[0], partial(_average, rows)
    for name, least in zip(names, (0.85, 0.985), strict=False):
        yield must(f"{name}, accuracy", average(OURS, name), ">=", least)
        yield must(f"{name}, CPU s", max(row["run_cpu_s"] for row in _select(rows, OURS, name)), "<=", 120.0)
        yield must(f"{name}, minus the frozen ReLU network", _subtract(rows, OURS, RELU, name), ">=", -0.01)
    yield must(f"{first}, three stages of ResNet-50, accuracy", average(LARGE, first), ">=", 0.88)
    yield must("ResNet-50, minus the frozen ReLU network", _subtract(rows, LARGE, LARGE_RELU, first), ">=", -0.01)
    yield must(f"{first}, from a random head in 20 rounds, accuracy", average(RANDOM, first), ">=", 0.84)
    yield must("minus Flower with 400 CPU s", _subtract(rows, OURS, FLOWER, first), ">=", -0.01)
    yield must("bytes, of Flower's", average(OURS, first, "bytes") / average(FLOWER, first, "bytes"), "<=", 1 / 20)
    for partition in _SKEWED:
        yield must(f"accuracy lost with {partition}", _subtract(rows, OURS, partition, first), "<=", 0.015)
    for against, least in (("other_set", 0.93), ("class_left_out", 0.66)):
        worst = min(average("detector", name, f"auroc_{against}") for name in names)
        yield must(f"unknown, AUROC, {against.replace('_', ' ')}, the lower of the sets", worst, ">=", least)
    yield must("worker's peak memory, MiB", max(row.get("worker_peak_mib", 0.0) for row in rows), "<=", 600.0)


def _subtract(rows: Sequence[Row], variant: str, other: str, name: str) -> float:
    return round(_average(rows, variant, name) - _average(rows, other, name), 9)


def main() -> None:
    """Run the benchmark."""
    options = make_parser(__doc__).parse_args()
    torch.set_num_threads(1)
    with open_work_folder(options.keep) as work:
        plan, ledger = plan_quickly(work) if options.quick else Plan(), Ledger.open(options.keep)
        benchmark = Benchmark(plan, ledger, work)
        benchmark.measure()
        rows = [*summarise(ledger.rows, benchmark.sets), *list_points(ledger.rows, plan.sets[0]), *ledger.rows]
    finish("pretrained", options, plan.seeds, rows, list(list_targets(ledger.rows, plan.sets)), ("scikit-learn",))


if __name__ == "__main__":
    main()
