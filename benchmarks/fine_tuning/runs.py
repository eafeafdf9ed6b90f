"""Trains one model on the workers' folders, and only then scores it on the test images."""

from __future__ import annotations

import shutil
import statistics
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import numpy as np
import torch
from support.datasets import split_with_links
from torch import nn

import neurofed
from benchmarks.pretrained.federation import simulate
from benchmarks.pretrained.photos import WORKERS, Photos, PhotoSet
from benchmarks.support.ledger import Row
from neurofed.local_fleet import TEST_FOLDER
from neurofed.options import spec
from neurofed.v1.control_pb2 import RunSpec
from worker.trainer import Trainer
from workloads import registry
from workloads.data.private.reading_options import OPTIONS_FILE
from workloads.dataset_task import ClassificationTask
from workloads.own_data import Example, Layout, OwnData, format_class_names, list_examples
from workloads.readers.squares import SquareReader
from workloads.task import evaluation_mode
from workloads.training.parameters import load_state, state_arrays

SKEWED = "Dirichlet 0.3"
SIGNS, _SAMPLED_SIGNS = "signs", 3000
_SPLIT_OPTIONS: Mapping[str, tuple[str, ...]] = {"IID": (), SKEWED: ("--partition", "dirichlet", "--alpha", "0.3")}
_BATCH_IMAGES, _PREDICTED_IMAGES = 32, 20


def unpack_signs(work: Path) -> PhotoSet:
    """A seeded sample of GTSRB's training images, in their tracks' folders, and all its test images."""
    photos = PhotoSet.unpack("gtsrb32", work)
    folder, partial = photos.folder.with_name(SIGNS), photos.folder.with_name("partial")
    if not folder.exists():
        shutil.rmtree(partial, ignore_errors=True)
        train = sorted(photos.folder.glob("train/*/*/*"))
        sample = (train[index] for index in np.random.default_rng(0).permutation(len(train))[:_SAMPLED_SIGNS])
        for file in (*sample, *photos.folder.glob("test/*/*")):
            link = partial / file.relative_to(photos.folder)
            link.parent.mkdir(parents=True, exist_ok=True)
            link.hardlink_to(file)
        (partial / OPTIONS_FILE).write_text('sessions = "per-class"')  # each class counts its tracks from 0
        partial.rename(folder)
    return PhotoSet(folder)


def split(photos: PhotoSet, seed: int, partition: str = "IID") -> Path:
    """The workers' folders. There is no test folder, so the run chooses its model on the held-out images."""
    parts = photos.folder.with_name(f"{photos.name}, {partition}, {seed}, without test")
    split_with_links(photos.folder, parts, f"--workers={WORKERS}", f"--seed={seed}", *_SPLIT_OPTIONS[partition])
    shutil.rmtree(parts / TEST_FOLDER, ignore_errors=True)
    return parts


def measure_run(run: RunSpec, photos: PhotoSet, parts: Path, folder: Path, *, round_0: bool = False) -> Row:
    """Simulate a run, and score the model that it hands over. With `round_0`, also the one that it began with."""
    began_s = time.process_time()
    finished = simulate(run, parts, folder)
    cpu_s, final, test = time.process_time() - began_s, finished.report["final"], photos.list_test()
    task = finished.task()
    row = {
        "accuracy": score_model(task, finished.model(), test),
        "held_out_accuracy": final["accuracy"],
        "held_out_by_round": [view.get("accuracy") for view in finished.report["rounds"]],
        "run_cpu_s": cpu_s,
        "worker_bytes_up": final["bytes_up"] / WORKERS,
        "training_j_modelled": final["energy_j"],
        "prediction_j_modelled": model_prediction_j(finished, test),
    }
    return row | ({"accuracy_of_round_0": score_model(task, finished.model(0), test)} if round_0 else {})


def measure_pooled(run: RunSpec, photos: PhotoSet, parts: Path) -> Row:
    """Train on the images of all workers in one place, for as many epochs, between the same two rounds of sums."""
    run.settings["classes"] = format_class_names(photos.classes)
    trainer = Trainer(spec.to_run_config(run), run.chip)
    task, model = trainer.task, trainer.task.build_model()
    task.use_own_data(pool_training_images(photos, parts))
    task.calibrate(model)
    fit_head(task, model)
    for round_number in range(1, registry.resolve_settings(run).rounds + 1):
        load_state(model, trainer.train(state_arrays(model), 0, 1, round_number, lambda *_: None).arrays)
    fit_head(task, model)
    return {"accuracy": score_model(task, model, photos.list_test())}


def pool_training_images(photos: PhotoSet, parts: Path) -> OwnData:
    """The images on which any worker trains."""
    folder = photos.folder / "train"
    kept = [
        one._replace(path=str((worker / one.path).readlink().relative_to(folder)))  # a split renames sessions
        for worker in parts.iterdir()
        for one in list_examples(worker, Layout(("images",)))
        if not one.held_out
    ]
    return OwnData(folder, sorted(kept, key=lambda one: one.path))


def fit_head(task: Any, model: nn.Module) -> None:
    """Set the head as a round of sums does, from the task's training images."""
    with evaluation_mode(model):
        task.apply_totals(model, 0, task.compute_sums(model, 0, 0, 1, lambda *_: None))


@torch.no_grad()
def score_model(task: Any, model: nn.Module, test: Photos) -> float:
    """The accuracy on the test images."""
    assert isinstance(task, ClassificationTask)
    if hasattr(task, "extract_features"):  # a frozen backbone, whose features are cached
        folder = test.files[0].parents[1]
        examples = [Example(str(file.relative_to(folder)), file.parent.name) for file in test.files]
        task.use_own_data(OwnData(folder, examples))
        arrays = np.stack([array for array, _ in task.data.train.read(range(len(examples)))])
    else:
        arrays = test.read(SquareReader.from_settings(task.settings)).movedim(1, 3).numpy()
    with evaluation_mode(model):
        starts = range(0, len(arrays), _BATCH_IMAGES)
        answers = torch.cat([model(task.encode(arrays[start : start + _BATCH_IMAGES])).argmax(1) for start in starts])
    return statistics.fmean(
        task.classes[answer] == file.parent.name for answer, file in zip(answers.tolist(), test.files, strict=True)
    )


def model_prediction_j(run: neurofed.Run, test: Photos) -> float:
    """The mean of what `neurofed predict` reports, for images of all classes."""
    files = test.files[:: max(1, len(test.files) // _PREDICTED_IMAGES)]
    return statistics.mean(prediction.energy_j for prediction in neurofed.predict(files, run=run))
