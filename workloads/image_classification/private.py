"""Connects the classifier on a frozen backbone with `workloads.pretrained.private`."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable

import numpy as np
import torch

from neuro_engine.models.pretrained.calibration_images import make_calibration_images
from neuro_engine.trace import Trace
from workloads.data.transforms import Pixels
from workloads.image_classification.model import FeatureClassifier, list_feature_sizes
from workloads.image_classification.on_backbone import BackboneClassification
from workloads.own_data import Array, OwnData
from workloads.pretrained.private.clipping import MAX_BATCH, Floats
from workloads.pretrained.private.head import PrivateHead, Release
from workloads.pretrained.private.sums import PrivateExamples
from workloads.pretrained.progress import iter_batch_starts
from workloads.pretrained.statistics import RidgeHead

FeatureTask = BackboneClassification[FeatureClassifier]
_READ_EXAMPLES, _PUBLIC_IMAGES = 20, 8
_SCORE_OF_ZERO, _LOGITS_PER_SCORE = 0.05, 14.0
"""How logits become scores of `load_ridge`. The spikes then count logits from -2 to 12."""


def list_stage_channels(task: FeatureTask) -> list[int]:
    """The number of features from each stage of the backbone."""
    return list_feature_sizes(task.backbone.info, task.settings)


def read_examples(task: FeatureTask, own: OwnData) -> PrivateExamples:
    """The features of training examples, by their `unit`. Unreadable files and other classes are left out."""
    task.use_own_data(own)
    features = np.zeros((len(own.train), sum(list_stage_channels(task))), np.float16)
    units = defaultdict(list)
    for start in iter_batch_starts(len(own.train), _READ_EXAMPLES):
        indices = range(start, min(start + _READ_EXAMPLES, len(own.train)))
        found = task.data.train.read(indices)
        readable = (index for index in indices if own.train[index].path not in own.unreadable)
        for index, (vector, _) in zip(readable, found, strict=True):
            features[index] = vector
            units[own.train[index].unit].append(index)
    return PrivateExamples(features, task.data.train.labels, list(units.values()))


def make_public_examples(
    task: FeatureTask, extract_features: Callable[[Pixels], Array]
) -> tuple[PrivateExamples, Trace]:
    """A batch of nobody's examples, and what the backbone has done for some of them. They stand in for the cost."""
    images = (make_calibration_images(_PUBLIC_IMAGES, task.settings.size).movedim(1, 3) * 255).round().byte().numpy()
    found: list[np.ndarray] = []
    trace = task.frozen.trace(lambda: found.append(extract_features(images)), len(images))
    indices = np.arange(MAX_BATCH)
    return PrivateExamples(
        found[0][indices % len(images)], indices % len(task.classes), indices[:, None].tolist()
    ), trace


def start_head(task: FeatureTask, model: FeatureClassifier, release: Release) -> PrivateHead:
    """Begin the training from a calibrated model. All stages get the same emphasis, however many channels they have."""
    channels, statistics = np.array(list_stage_channels(task)), model.statistics
    mean: Floats = statistics.mean.double().numpy()
    emphasis = np.repeat(channels**-0.5, channels)
    return PrivateHead.start(mean, float(statistics.scale.mean()), emphasis, len(task.classes), release)


@torch.no_grad()
def load_head(model: FeatureClassifier, head: PrivateHead) -> None:
    """Make the spiking layers compute the head, and the detector the distance from the mean."""
    statistics, diagonal = model.statistics, torch.arange(1, len(head.mean) + 1).cumsum(0) - 1
    statistics.mean.copy_(torch.from_numpy(head.mean))
    statistics.scale.copy_(torch.from_numpy(head.scale))
    statistics.whitening.zero_()[diagonal] = 1
    statistics.examples.fill_(round(head.units))
    statistics.threshold.fill_(head.threshold)
    weight = torch.from_numpy(head.logit_weight / _LOGITS_PER_SCORE).float()
    model.load_ridge(RidgeHead(weight, torch.full((len(weight),), _SCORE_OF_ZERO), 0.0))
    readout = model.get_parameter("layers.readout.weight")
    readout.mul_(_LOGITS_PER_SCORE / readout[0].sum())
