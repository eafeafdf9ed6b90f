"""Image classification with `spiking_resnet18`, trained in one time step on integer spikes."""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Any

from torch.optim import Optimizer

from neuro_engine.layers import SpikingLayer
from neuro_engine.models import BuildOptions, Classifier, prepare_input
from neuro_engine.models.pretrained.calibration_images import make_calibration_images
from neuro_engine.surrogate import rectangle
from workloads.backbone_constants import RANDOM_WEIGHTS
from workloads.backbones import blame_setting
from workloads.image_classification.binary_resnet.counts import scale_to_counts
from workloads.image_classification.binary_resnet.model import (
    copy_weights,
    measure_statistics,
    raise_biases,
    scale_random_weights,
)
from workloads.image_classification.binary_resnet.task import READOUT_LR_FACTOR, BinaryResNetClassification
from workloads.image_classification.binary_resnet.weights import open_weights
from workloads.task import RoundContext
from workloads.training.optimizers import create_optimizer

_CALIBRATION_IMAGES = 128
_MIN_STEPS, _MIN_BATCH = 24, 32
"""A worker with few examples takes smaller batches, so that its weights and its norms' statistics get enough steps."""


class CountsResNetClassification(BinaryResNetClassification):
    """Each neuron rounds its current to at most `max_spikes` spikes, and passes the gradient straight through."""

    @property
    def build_options(self) -> BuildOptions:
        """Neurons without leak or memory."""
        s = self.settings
        return BuildOptions(width=s.width, norm="batch", surrogate=rectangle(), max_spikes=s.max_spikes)

    @property
    def max_spikes(self) -> int:
        return self.settings.max_spikes

    def calibrate(self, model: Classifier) -> None:
        """Set the first weights, and the statistics of the batch norms on photos that are nobody's data."""
        s = self.settings
        images = prepare_input(make_calibration_images(_CALIBRATION_IMAGES, s.size), self.input_spec)
        if s.weights == RANDOM_WEIGHTS:
            scale_random_weights(model)
        else:
            source = open_weights(s)
            raise_biases(source)
            with blame_setting("weights"):
                copy_weights(model, source)
        scale_to_counts(model, images, s.max_spikes)
        measure_statistics(model, images[None])

    def _choose_batch_size(self, examples: int) -> int:
        """The setting, or less for a worker with few examples."""
        return min(self.settings.batch_size, max(_MIN_BATCH, examples // _MIN_STEPS))

    def _divide_epoch(self, order: list[int]) -> Iterator[list[int]]:
        """Batches of equal size, because a small last one would spoil the statistics of the norms."""
        batches = math.ceil(len(order) / self._choose_batch_size(len(order)))
        return (order[start::batches] for start in range(batches))

    def batches_in_pass(self, partition: int, partitions: int) -> int:
        examples = self.partition_sizes(partitions)[partition]
        return math.ceil(examples / self._choose_batch_size(examples))

    def create_optimizer(self, model: Classifier, context: RoundContext) -> Optimizer:
        """Adam's steps are those of the same network in firing rates from 0 to 1."""
        lr = self.settings.lr_in_round(context.round_number)
        max_spikes = self.settings.max_spikes
        scale = max_spikes if self.settings.optimizer == "adam" else max_spikes**2
        layers = [layer for layer in model.modules() if isinstance(layer, SpikingLayer)]
        groups: list[dict[str, Any]] = [
            {"params": [layer.weight for layer in layers]},
            {"params": [x for layer in layers for x in layer.norm.parameters()], "lr": lr * scale},
            {"params": [model.get_parameter("layers.readout.weight")], "lr": lr * READOUT_LR_FACTOR / scale},
            {"params": [model.get_parameter("layers.readout.bias")], "lr": lr * READOUT_LR_FACTOR},
        ]
        return create_optimizer(groups, self.settings, lr)
