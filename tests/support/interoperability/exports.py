"""Exports the shipped classifiers, and compares their classes in other tools with ours.

A model trains for a few steps, only so that it predicts several classes. Presets for data sets that must be downloaded
get digits or generated clips, and the largest networks a part of their width and size; `changed` lists these settings.
The preset `pretrained` gets the photos of trashnet, and downloads its backbone. The video presets that train only on
files are left out, because their graphs need the readers too: `benchmarks.exports` compares such whole exports.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import torch
from numpy.typing import NDArray

from neuro_engine.models import backbone_names
from neurofed.api import trained_model
from neurofed.plugins import import_extra
from support.datasets import unpack_photos
from support.places import PEERS
from support.results import must
from workloads import registry
from workloads.image_classification.datasets import load_images
from workloads.prediction.export import prepare_export
from workloads.prediction.model_file import TrainedModel
from workloads.training.parameters import state_arrays

_IMAGES = "image-classification"
_WORKLOADS = (_IMAGES, "changing-world", "video-classification", "tclsta")
_MIN_AGREEMENT = 0.99
_TEST_INPUTS, _STEPS, _BATCH_SIZE = 200, 40, 20
_BACKBONE_PARTITIONS = 5
"""A model on a backbone trains on one of so many parts of the data, because each image takes long."""
_NARROW = {"vgg9": "0.125", "nmnist": "0.125", "dvs_gesture": "0.0625"}
_MAX_SIDE = 64
_NIR_MODELS = ("vgg9", "sew_resnet18_cifar", "conv3")
Row = dict[str, Any]


class Case(NamedTuple):
    """A preset, and the settings that differ from it."""

    workload: str
    preset: str
    changed: Mapping[str, str]


def list_cases() -> Iterator[Case]:
    """Every preset that classifies images or generated clips, and every network of the registry."""
    for workload in _WORKLOADS:
        for preset, settings in registry.load(workload).presets.items():
            if workload == _IMAGES or getattr(settings, "data", "") != "own":
                yield Case(workload, preset, _shorten(settings))
    for name in backbone_names():
        if name != "conv3":
            yield _network_case(name)


def _network_case(name: str) -> Case:
    return Case(_IMAGES, "small", {"model": name, "width": "0.125", "lr": "0.002"} if name != "conv3" else {})


def _shorten(settings: Any) -> dict[str, str]:
    changed: dict[str, str] = {}
    data = getattr(settings, "data", "digits")
    if data != "digits" and not data.startswith("actions"):
        changed |= {"data": "digits" if data in ("folder", "own") else "actions12", "partition": "iid"}
    if getattr(settings, "streams", "") == "both":
        changed["schedule"] = "together"
    if width := _NARROW.get(getattr(settings, "model", "")):
        changed |= {"width": width, "batch_size": "8", "optimizer": "adam", "lr": "0.003"}
        changed |= {"size": str(_MAX_SIDE)} if settings.size > _MAX_SIDE else {}
    return changed


def train_briefly(case: Case, steps: int, inputs: int, **data: str) -> tuple[TrainedModel, NDArray[Any]]:
    """A model after some steps, and test examples as its export takes them. `data` are more settings."""
    settings = registry.load(case.workload).settings(case.preset, {**case.changed, **data})
    task: Any = registry.load(case.workload).prepare(settings, 0)
    network = task.build_model()
    task.calibrate(network)
    has_backbone = bool(getattr(settings, "backbone", ""))
    partitions = _BACKBONE_PARTITIONS if has_backbone else 1
    if (sums := task.sums()) and sums.before_training:
        for step in range(len(sums.list_sizes(network))):
            sums.apply_totals(network, step, sums.compute(network, step, 0, partitions, lambda done, total: None))
    training = task.start_round(network, 0, partitions, 1, local_steps=steps)
    for batch in training.batches:
        training.optimizer.zero_grad()
        training.loss(network(batch.inputs), batch.targets).backward()
        training.optimizer.step()
    test = (load_images(settings, None, ()) if has_backbone else task.data).test  # images, not their features
    examples = test.read(np.random.default_rng(0).permutation(len(test))[:inputs].tolist())
    model = TrainedModel(case.workload, settings, case.preset, 0, "", state_arrays(network), "benchmark", 1)
    return model, np.stack([example for example, _ in examples])


@torch.no_grad()
def compare_onnx(model: TrainedModel, examples: NDArray[Any]) -> Row:
    """Run the examples in NeuroFed and in ONNX Runtime."""
    runtime, ours = import_extra("onnxruntime", "onnx"), prepare_export(model, "ONNX")
    options = runtime.SessionOptions()
    options.intra_op_num_threads = 1
    with tempfile.TemporaryDirectory() as folder:
        trained_model.write(model, file := Path(folder, "model.onnx"))
        session = runtime.InferenceSession(file, options)
    batches = [examples[start : start + _BATCH_SIZE] for start in range(0, len(examples), _BATCH_SIZE)]
    expected = torch.cat([ours.network(ours.input.encode(torch.tensor(batch))) for batch in batches]).softmax(1)
    return _compare(expected.numpy(), np.concatenate([session.run(None, {ours.input.name: b})[0] for b in batches]))


@torch.no_grad()
def compare_nir(model: TrainedModel, examples: NDArray[Any]) -> Iterator[Row]:
    """Run the examples in NeuroFed, and in each library of `nir_readers`, which has a process of its own."""
    ours = prepare_export(model, "NIR")
    inputs = ours.input.encode(torch.tensor(examples))
    with tempfile.TemporaryDirectory() as folder:
        files = [Path(folder, name) for name in ("model.nir", "inputs.npy", "answers.json")]
        trained_model.write(model, files[0])
        np.save(files[1], inputs.numpy())
        command = [sys.executable, "-P", *map(str, (Path(__file__).with_name("nir_readers.py"), *files))]
        subprocess.run(command, env={**os.environ, "PYTHONPATH": str(PEERS)}, stdout=subprocess.DEVNULL, check=True)
        answers = json.loads(files[2].read_text())
    expected = ours.network(inputs).softmax(1).numpy()
    for library, answer in answers.items():
        if isinstance(answer, str):
            yield {"reader": library, "equal_classes": None, "refused": answer}
        else:
            yield {"reader": library, **_compare(expected, torch.tensor(answer).softmax(1).numpy())}


def _compare(ours: NDArray[Any], theirs: NDArray[Any]) -> Row:
    classes = ours.argmax(1)
    return {
        "inputs": len(classes),
        "equal_classes": float((classes == theirs.argmax(1)).mean()),
        "most_frequent_class": float(np.bincount(classes).max() / len(classes)),
        "largest_probability_difference": float(np.abs(ours - theirs).max()),
    }


def measure_onnx(quick: bool) -> tuple[list[Row], list[Row]]:
    """The rows and the target."""
    rows = []
    for case in [case for case in list_cases() if case.preset == "tiny" or not quick]:
        row = _announce(case, "ONNX")
        with tempfile.TemporaryDirectory() as work:
            photos = unpack_photos("trashnet", Path(work)) if case.preset == "pretrained" else None
            data = {"data": "folder", "folder": str(photos)} if photos else {}
            model, examples = train_briefly(case, _STEPS, _TEST_INPUTS, **data)
            model = model.make_standalone(model.predictor().input_spec)
        rows.append(row | compare_onnx(model, examples))
    agreeing = float(np.mean([row["equal_classes"] >= _MIN_AGREEMENT for row in rows]))
    name = "share of shipped classifiers with our class in ONNX Runtime on 99 % of inputs"
    return rows, [must(name, agreeing, ">=", 1)]


def measure_nir(quick: bool) -> tuple[list[Row], list[Row]]:
    """The rows and the target."""
    rows, readers = [], []
    for case in map(_network_case, _NIR_MODELS[: 1 if quick else None] if PEERS.is_dir() else ()):
        row = _announce(case, "NIR")
        found = [row | one for one in compare_nir(*train_briefly(case, _STEPS, _TEST_INPUTS))]
        rows += found
        readers.append(sum(one["equal_classes"] == 1 for one in found))
    name = "other libraries that run one shipped classifier from NIR with equal classes"
    return rows, [must(name, max(readers, default=None), ">=", 2)]


def _announce(case: Case, file_format: str) -> Row:
    """Show the progress. Returns the beginning of the case's row."""
    changed = " ".join(f"{name}={value}" for name, value in case.changed.items())
    print(f"exporting {case.workload} {case.preset} {changed} as {file_format}", file=sys.stderr)
    return {"source": f"exported as {file_format}", "network": f"{case.workload} {case.preset}", "changed": changed}
