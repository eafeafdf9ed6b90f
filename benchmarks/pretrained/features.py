"""What needs no federation: the detector of unknown images, and accuracy against the energy of a forward pass."""

from __future__ import annotations

import statistics
from collections.abc import Mapping
from dataclasses import replace

import torch
from sklearn.metrics import roc_auc_score
from torch import Tensor

import neurofed
from benchmarks.pretrained.photos import Photos, PhotoSet
from benchmarks.pretrained.relu import score_ridge
from benchmarks.support.ledger import Row
from neuro_engine.chip import Chip
from neuro_engine.chip.schema import Arithmetic
from neuro_engine.models.pretrained import MAX_SPIKES
from neuro_engine.network import SpikingNetwork
from neuro_engine.trace import Engine, EngineCount, TensorClass, TensorCount, Trace
from neurofed.options.spec import DEFAULT_CHIP
from workloads.image_classification import WORKLOAD
from workloads.image_classification.pretrained import PretrainedClassification
from workloads.own_data import Example, OwnData, format_class_names
from workloads.prediction.chip_cost import prediction_cost
from workloads.task import as_task

_BATCH = 10
"""Images in a forward pass whose energy is modelled, as in the preset's training."""


def _open_task(photos: PhotoSet, part: Photos, settings: Mapping[str, str]) -> PretrainedClassification:
    """The preset's task, with some images as its training set."""
    changed = {**settings, "data": "own", "classes": format_class_names(photos.classes)}
    task = PretrainedClassification(WORKLOAD.settings("pretrained", changed), 0)
    paths = [file.relative_to(photos.folder) for file in part.files]  # SPLIT/CLASS/..., also with sessions
    examples = [Example(str(path), path.parts[1]) for path in paths]
    task.use_own_data(OwnData(photos.folder, examples))
    return task


def read_features(photos: PhotoSet, part: Photos, settings: Mapping[str, str]) -> Tensor:
    """The features (N, F) that a worker would compute."""
    task = _open_task(photos, part, settings)
    return task.collate(task.data.train.read(range(len(part.files)))).inputs[0]


def measure_detector(photos: PhotoSet, other: PhotoSet, settings: Mapping[str, str]) -> Row:
    """How well the detector tells the test images from those of another set, and from a class that was left out.

    The summed statistics do not depend on the workers' shares or the seed, so they are computed here in one piece.
    """
    train, test = photos.list_training(), photos.list_test()
    train_features, test_features = (read_features(photos, part, settings) for part in (train, test))
    detector = _open_task(photos, train, settings).build_model().statistics

    def score(trained: Tensor, features: Tensor) -> Tensor:
        for step in range(len(detector.sum_sizes)):
            detector.apply_totals(step, detector.compute_sums(step, [(train_features[trained], train.labels[trained])]))
        scores = detector.unknown_scores(features)
        assert scores is not None
        return scores

    foreign = read_features(other, other.list_test(), settings)
    scores = score(train.labels >= 0, torch.cat([test_features, foreign]))
    is_foreign = torch.arange(len(scores)) >= len(test_features)
    left_out = [
        roc_auc_score(test.labels == label, score(train.labels != label, test_features))
        for label in range(len(photos.classes))
    ]
    return {
        "auroc_other_set": float(roc_auc_score(is_foreign, scores)),
        "auroc_class_left_out": float(statistics.mean(left_out)),
        "own_marked": float((scores[~is_foreign] > 1).double().mean()),
        "other_set_marked": float((scores[is_foreign] > 1).double().mean()),
    }


def measure_cuts(photos: PhotoSet, settings: Mapping[str, str]) -> Row:
    """The accuracy of a central ridge head, and the backbone's energy, with its first one, two, ... stages."""
    train, test = photos.list_training(), photos.list_test()
    train_features, test_features = (read_features(photos, part, settings) for part in (train, test))
    task = _open_task(photos, train, settings)
    accuracies, energies_j, columns = [], [], 0
    for stage in range(1, task.settings.stages + 1):
        columns += task.backbone.info.channels(stage)
        accuracies.append(
            score_ridge(train_features[:, :columns], train.labels, test_features[:, :columns], test.labels)
        )
        energies_j.append(model_backbone_energy_j(photos, {**settings, "stages": str(stage)}))
    return {"accuracies": accuracies, "image_j_modelled": energies_j}


def model_backbone_energy_j(photos: PhotoSet, settings: Mapping[str, str]) -> float:
    """The energy of the backbone for one image."""
    trace = _open_task(photos, _choose_batch(photos), settings).trace_backbone(0, 1)
    assert trace is not None
    return _model_image_energy_j(trace)


def compare_energies(photos: PhotoSet, settings: Mapping[str, str], chip_name: str, batch: int) -> Row:
    """The backbone's energy for an image. With many spikes and multipliers, it stands for the ReLU network."""
    chip = Chip.load(chip_name)
    multiplying = replace(chip, lanes=replace(chip.lanes, fp_arithmetic=Arithmetic.MULTIPLY))
    row = {}
    for name, changed, used_chip in (("spikes", {}, chip), ("relu", {"spikes": str(MAX_SPIKES)}, multiplying)):
        trace = _open_task(photos, _choose_batch(photos), {**settings, **changed}).trace_backbone(0, 1)
        assert trace is not None
        trace = _divide_into_batches(trace, batch)
        row[f"{name}_j_modelled"] = prediction_cost(trace, used_chip).energy_j / trace.samples
    return row


def _divide_into_batches(trace: Trace, batch: int) -> Trace:
    """The same images in smaller batches. Each batch reads the weights."""
    divided = Trace()
    divided += trace
    divided.steps = trace.samples // batch
    for layer, shape in trace.geometry.items():
        weights = shape.weights * (divided.steps - trace.steps)
        divided.record(layer, Engine.FP, EngineCount(reads={TensorClass.WEIGHTS: TensorCount.values(weights, weights)}))
    return divided


@torch.no_grad()
def model_network_energy_j(photos: PhotoSet, run: neurofed.Run) -> float:
    """The energy of a run's trained network for one image."""
    reading, network, trace = as_task(run.task()).file_input(), run.model(), Trace()
    assert reading is not None
    assert isinstance(network, SpikingNetwork)
    inputs = torch.cat([reading.read(file)[:1] for file in _choose_batch(photos).files], 1)
    trace.steps, trace.samples = 1, inputs.shape[1]
    with network.recording(trace):
        network(inputs.expand(run.settings().steps, *inputs.shape[1:]))
    return _model_image_energy_j(trace)


def _choose_batch(photos: PhotoSet) -> Photos:
    """Training images of all classes."""
    train = photos.list_training()
    chosen = torch.linspace(0, len(train.files) - 1, _BATCH).long()
    return Photos([train.files[index] for index in chosen], train.labels[chosen])


def _model_image_energy_j(trace: Trace) -> float:
    return prediction_cost(trace, Chip.load(DEFAULT_CHIP)).energy_j / trace.samples
