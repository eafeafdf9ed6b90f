"""Whether a rare class is learnt with `workload.balance_classes`: deer and dogs of CIFAR-10.

Each of three workers has 160 deer and 8 dogs; each seed has other images. `neurofed simulate` trains the preset `small`
for six rounds, and `neurofed.evaluate` scores the last model on the 2000 deer and dogs of CIFAR-10's test set.

The method was chosen on 400 validation images, which are training images of CIFAR-10 that no worker has. There the
workers are in one process, and in a second case one of them has no dogs. With --quick, digits stand in for the images.
"""

from __future__ import annotations

import statistics
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import torch
from support.datasets import cifar10_archive, write_cifar10, write_digits
from support.results import must
from torch.nn.functional import cross_entropy

import neurofed
from benchmarks.support.rounds import ignore_progress
from neurofed import metrics
from neurofed.options import spec
from server.aggregation.base import NOTHING, Update
from server.aggregation.fedavg import FEDAVG
from worker.trainer import Trainer
from workloads.image_classification.settings import Settings
from workloads.own_data import Layout, OwnData, list_examples
from workloads.task import Loss
from workloads.training.parameters import state_arrays

SEEDS, CLASSES, WORKLOAD = (0, 1, 2), ("deer", "dog"), "image-classification"
DOGS = {"all have dogs": (8, 8, 8), "one has no dogs": (12, 12, 0)}
"""The number of dogs of each worker."""
METHODS = ("class weights", "logit adjustment")
_LAYOUT: Layout = Settings.takes


class Images:
    """Makes folders of deer and dogs below `root`. With `quick` they are few, and digits."""

    def __init__(self, root: Path, *, quick: bool) -> None:
        if not quick and not cifar10_archive().is_file():
            raise SystemExit(f"there is no {cifar10_archive()}: set NEUROFED_DATA, or use --quick")
        source = write_digits(root / "all", 2) if quick else write_cifar10(cifar10_archive(), root / "all", 1640, 1000)
        names = dict(zip(CLASSES, "01" if quick else CLASSES, strict=True))
        self._root, self._deer, validation = root, *((40, 20) if quick else (160, 200))
        self._files = {name: sorted((source / "train" / names[name]).iterdir()) for name in CLASSES}
        self.validation = _link(root / "validation", {name: self._files[name][-validation:] for name in CLASSES})
        self.test = _link(root / "new", {name: list((source / "test" / names[name]).iterdir()) for name in CLASSES})

    def write_workers(self, seed: int, dogs: Sequence[int]) -> Path:
        """A folder with a folder for each worker."""
        parts = Path(tempfile.mkdtemp(dir=self._root))
        for worker, count in enumerate(dogs):
            deer, dog = (self._files[name][(seed * len(dogs) + worker) * self._deer :] for name in CLASSES)
            _link(parts / f"worker-{worker}", {"deer": deer[: self._deer], "dog": dog[:count]})
        return parts


def _link(folder: Path, files: dict[str, list[Path]]) -> Path:
    for name, paths in files.items():
        for path in paths:
            (folder / name).mkdir(parents=True, exist_ok=True)
            (folder / name / path.name).hardlink_to(path)
    return folder


def train_and_evaluate(parts: Path, test: Path, seed: int, preset: str, rounds: int, balance: bool) -> dict[str, Any]:
    """Train and score as a user does."""
    run_id, out = f"balance-{balance}", parts.with_name(f"{parts.name}-runs")
    setting = "workload.balance_classes=true" if balance else "workload.class_sizes=even"
    command = [
        *(sys.executable, "-m", "neurofed", "simulate", "--workload", WORKLOAD, "--preset", preset, "--workers", "3"),
        *("--rounds", str(rounds), "--seed", str(seed), "--processes", "1", "--data", f"camera={parts}"),
        *("--out", str(out), "--run-id", run_id, "--set", setting),
    ]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    result = neurofed.evaluate(test, run=run_id, out=out).to_json()
    recalls = {f"recall_{row['name']}": row["recall"] for row in result["by_class"]}
    return {"balanced_accuracy": result["balanced_accuracy"], **recalls}


def validate_method(method: str, parts: Path, validation: Path, seed: int, preset: str, rounds: int) -> float:
    """The balanced accuracy on the validation images after FedAvg."""
    settings = {"workload.classes": ",".join(CLASSES), "workload.balance_classes": True}
    run = neurofed.run_spec(WORKLOAD, preset=preset, seed=seed, data="camera", trace=False, settings=settings)
    trainer = Trainer(spec.to_run_config(run), spec.DEFAULT_CHIP)
    task: Any = trainer.task
    if method == "class weights":
        task.create_loss = lambda *_: _create_weighted_loss(torch.tensor(task.data.train.labels))
    network, workers = task.build_model(), sorted(parts.iterdir())
    task.calibrate(network)
    model = state_arrays(network)
    for round_number in range(1, rounds + 1):
        state = FEDAVG.init(model, len(workers), NOTHING)
        for index, folder in enumerate(workers):
            trainer.use_own_data(OwnData(folder, list_examples(folder, _LAYOUT)))
            result = trainer.train(model, index, len(workers), round_number, ignore_progress)
            state = FEDAVG.add(state, Update(result.arrays, int(result.metrics[metrics.NUM_EXAMPLES]), NOTHING))
        model = dict(FEDAVG.finish(state))
    trainer.use_own_data(OwnData(validation, [e._replace(held_out=True) for e in list_examples(validation, _LAYOUT)]))
    scores = trainer.evaluate(model).scores
    assert scores is not None
    return scores.balanced_accuracy


def _create_weighted_loss(labels: torch.Tensor) -> Loss:
    """Cross-entropy, weighted by the inverse frequency of the class. The mean weight of an example is 1."""
    counts = labels.bincount(minlength=len(CLASSES))
    weights = len(labels) / counts.count_nonzero() / counts.clamp_min(1)
    return lambda outputs, targets: (cross_entropy(outputs, targets, reduction="none") * weights[targets]).mean()


def measure_balancing(*, quick: bool) -> dict[str, Any]:
    """Compare the methods, then measure the product with and without the setting. Returns `rows` and `target`."""
    seeds, preset, rounds = (SEEDS[:1], "tiny", 2) if quick else (SEEDS, "small", 6)
    rows: list[dict[str, Any]] = []
    with tempfile.TemporaryDirectory() as folder:
        images, means = Images(Path(folder), quick=quick), {}
        parts = {case: [images.write_workers(seed, dogs) for seed in seeds] for case, dogs in DOGS.items()}
        for case in DOGS:
            for method in METHODS:
                print(f"{method}, {case}", file=sys.stderr)
                scores = [validate_method(method, parts[case][s], images.validation, s, preset, rounds) for s in seeds]
                rows.append({"method": method, "workers": case, "balanced_accuracy": scores})
        rows.append({"model": "always deer", "balanced_accuracy": 0.5, "recall_deer": 1.0, "recall_dog": 0.0})
        for name, balance in (("no balancing", False), ("balance_classes", True)):
            print(name, file=sys.stderr)
            runs = [
                train_and_evaluate(parts["all have dogs"][s], images.test, s, preset, rounds, balance) for s in seeds
            ]
            rows.append({"model": name, **{key: [run[key] for run in runs] for key in runs[0]}})
            means[balance] = statistics.fmean(rows[-1]["balanced_accuracy"])
    gain = 100 * (means[True] - means[False])
    target = must("deer and dogs: balanced accuracy gained by balance_classes, points, mean of seeds", gain, ">=", 8)
    return {"rows": rows, "target": target}
