"""Federations that continue after their last round if they were stopped."""

from __future__ import annotations

import hashlib
import shutil
import tempfile
import threading
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import cast

import torch
from support.archives import extract_archive
from support.datasets import cifar10_archive

import neurofed
from benchmarks.binary_resnet.relu_twin import RELU_TWIN
from benchmarks.fine_tuning.runs import model_prediction_j, score_model
from benchmarks.pretrained.federation import WORKLOAD, describe_run
from benchmarks.pretrained.photos import WORKERS, Photos, PhotoSet
from benchmarks.support.ledger import Row
from neuro_engine.chip import Chip
from neuro_engine.core_group import CoreGroup
from neurofed.local_fleet import LocalData
from neurofed.simulation import run as simulation
from neurofed.storage.files import write_atomically
from neurofed.storage.run_folder import REPORT_FILE
from workloads import registry
from workloads.image_classification.task import ImageClassification
from workloads.readers.squares import SquareReader

SEED = 0
BINARY, COUNTS, RELU = "binary", "counts", "ReLU"
_OTHER_CHIP = "core32_28nm"
_CLOCK_PERIOD_S = 5.0


def unpack_cifar10(work: Path) -> PhotoSet:
    """Unpack CIFAR-10 into `work`, unless it is there."""
    folder = work / "cifar10"
    if not folder.exists():
        if not cifar10_archive().is_file():
            raise SystemExit(f"there is no {cifar10_archive()}: set NEUROFED_DATA, or use --quick")
        with tempfile.TemporaryDirectory(dir=work) as temporary:
            extract_archive(cifar10_archive(), Path(temporary))
            Path(temporary, folder.name).rename(folder)
    return PhotoSet(folder)


def deal_images(photos: PhotoSet, stride: int = 1) -> Path:
    """The workers' folders, with each `stride`-th image. There is no test folder, so no run sees it."""
    parts = photos.folder.with_name(f"{photos.name}-parts" if stride == 1 else f"{photos.name}-parts-{stride}")
    if not parts.exists():
        with tempfile.TemporaryDirectory(dir=parts.parent) as temporary:
            for number, file in enumerate(sorted(photos.folder.glob("train/*/*"))[::stride]):
                link = Path(temporary, "parts", f"worker-{number % WORKERS}", file.parent.name, file.name)
                link.parent.mkdir(parents=True, exist_ok=True)
                link.hardlink_to(file)
            Path(temporary, "parts").rename(parts)
    return parts


@dataclass(frozen=True, slots=True)
class Federation:
    """A simulated run of the preset, whose weights equal those of `neurofed run`.

    Attributes:
        network: `BINARY`, `COUNTS` or `RELU`.
        settings: what differs from the preset.
        parts: the workers' folders.
        work: the folder for all runs. Equal federations share their run.
        momentum: that of the rule `fedavgm`; 0 for `fedavg`.
        seed: of the run.
    """

    network: str
    settings: Mapping[str, str]
    parts: Path
    work: Path
    momentum: float = 0.0
    seed: int = SEED

    @property
    def _folder(self) -> Path:
        changes = sorted((name, Path(value).name) for name, value in self.settings.items())
        digest = hashlib.sha256(repr((changes, self.momentum)).encode()).hexdigest()[:12]  # a run's name is limited
        return self.work / "runs" / f"{self.network}-{self.parts.name}-{digest}-s{self.seed}"

    def validate(self) -> Row:
        """Train, and score on the images that the workers hold out."""
        with registry.provide(RELU_TWIN):
            run, cpu_s = self._train()
        report = run.report
        curve = [view["accuracy"] for view in report["rounds"]]
        return {
            "settings": {name: Path(value).name for name, value in self.settings.items()},
            "server_momentum": self.momentum,
            "rounds": len(curve),
            "held_out_accuracy": max(curve),
            "held_out_by_round": curve,
            "chosen_round": curve.index(max(curve)) + 1,
            "run_cpu_s": cpu_s,
            "chips": report["chips"],
            "parameters": report["parameters"],
            "training_j_modelled": report["final"]["energy_j"],
        }

    def test(self, photos: PhotoSet) -> Row:
        """`validate`, and then score the best round on the test images."""
        row, test = self.validate(), photos.list_test()
        with registry.provide(RELU_TWIN):
            run = neurofed.open_run(self._folder)
            row["chosen_round"] = run.report["best"]["round"]
            row["accuracy"] = score_model(run.task(), run.model("best"), test)
            row["prediction_j_modelled"] = model_prediction_j(run, test)
            row |= _model_other_chip(run, test)
        return row

    def _train(self) -> tuple[neurofed.Run, float]:
        """The completed run, and the CPU seconds of all its attempts."""
        folder, workload = self._folder, RELU_TWIN.name if self.network == RELU else WORKLOAD
        preset = "resnet18" if self.network == BINARY else "resnet18-counts"
        spec = describe_run(preset, self.seed, self.settings, workload)
        clock = folder.with_suffix(".cpu_s")
        if self.momentum:
            spec.strategy = "fedavgm"
            spec.strategy_settings["momentum"] = str(self.momentum)
        data = LocalData(spec.data, self.parts)
        folder.parent.mkdir(exist_ok=True)
        if not ((folder / REPORT_FILE).exists() and neurofed.open_run(folder).state == "completed"):
            with _add_cpu_time(clock):
                if any(folder.glob("checkpoints/*")):
                    begun, options = simulation.resume(folder, data)
                else:
                    shutil.rmtree(folder, ignore_errors=True)
                    options = simulation.SimulationOptions(spec.workers, (spec.chip,))
                    begun = simulation.begin(folder, spec, options, data)
                simulation.train(begun, options, data=data)
        run = neurofed.open_run(folder)
        if run.state != "completed":
            raise RuntimeError(f"the run in {folder} has not completed: {run.report['reason']}")
        return run, float(clock.read_text())


def _model_other_chip(run: neurofed.Run, test: Photos) -> Row:
    """The trained network's energies for one image: in a training step of the run's batch, and predicted alone."""
    task, model = cast(ImageClassification, run.task()), run.model("best")
    read, size = SquareReader.from_settings(task.settings), task.settings.batch_size
    files = test.files[:: max(1, len(test.files) // size)][:size]
    batch = task.collate([(read(file), task.classes.index(file.parent.name)) for file in files])
    with neurofed.meter(model, chip=_OTHER_CHIP) as predictions, torch.no_grad():
        for image in batch.inputs.split(1, dim=1):
            model(image)
    group = CoreGroup(model.train(), Chip.load(_OTHER_CHIP))
    step = group.train_step(batch.inputs, batch.targets, task.loss, task.optimizer(model))
    assert step.last_trace is not None
    assert predictions.energy_j is not None
    return {
        f"{_OTHER_CHIP}_training_j_per_image_modelled": group.compute_cost(step.last_trace).energy_j / batch.size,
        f"{_OTHER_CHIP}_prediction_j_modelled": predictions.energy_j / batch.size,
    }


@contextmanager
def _add_cpu_time(file: Path) -> Iterator[None]:
    """Context manager: keep adding this process's CPU seconds to those in a file, so that a kill loses few."""
    offset_s = (float(file.read_text()) if file.exists() else 0.0) - time.process_time()
    ended = threading.Event()

    def keep_writing() -> None:
        is_last = False
        while not is_last:
            is_last = ended.wait(_CLOCK_PERIOD_S)
            write_atomically(file, str(offset_s + time.process_time()).encode())

    writer = threading.Thread(target=keep_writing, daemon=True)
    writer.start()
    try:
        yield
    finally:
        ended.set()
        writer.join()
