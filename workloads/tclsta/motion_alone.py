"""A published network that classifies the motion stream alone, as papers on event cameras do. No heads are needed."""

from __future__ import annotations

import itertools

import torch
from torch import Tensor, nn

from neuro_engine import models
from neuro_engine.network import SpikingNetwork
from workloads.base import evaluate_classifier
from workloads.optimizers import adam_or_sgd
from workloads.samples import Sample
from workloads.settings import require
from workloads.tclsta.model import EVENT_CHANNELS, FRAME_CHANNELS
from workloads.tclsta.settings import Settings
from workloads.tclsta.task import Tclsta


class MotionNetwork(SpikingNetwork):
    """Layers with a readout that get the channels of motion only."""

    def forward(self, x: Tensor) -> Tensor:
        """Map the input (T, B, 3, S, S) to log-probabilities (B, K)."""
        return super().forward(x[:, :, FRAME_CHANNELS:].contiguous()).log_softmax(1)


class MotionAlone(Tclsta):
    """The task of `streams=motion`: the data of `Tclsta`, and a `MotionNetwork`."""

    def _build(self) -> SpikingNetwork:
        s = self.settings
        whole = models.build(
            s.model,
            classes=len(self.source.classes),
            channels=EVENT_CHANNELS,
            side=s.size,
            width=s.width,
            norm=s.norm,
            leak=self._leak,
            analog_input=self._flow,
        )
        return MotionNetwork(dict(whole.layers.items()))

    def optimizer(self, model: nn.Module) -> torch.optim.Optimizer:
        """A new optimizer for all parameters. This network has no stages."""
        return adam_or_sgd(self.settings.optimizer, model, lambda: self.settings.lr)

    def evaluate(self, model: nn.Module) -> dict[str, float]:
        """Accuracy and loss on the test clips. Empty if there are none."""
        batches = self.test_batches()
        first = next(batches, None)
        return {} if first is None else evaluate_classifier(model, itertools.chain([first], batches), self.loss)

    def samples(self, model: nn.Module) -> list[Sample]:
        """No pictures: they show attention, and this network has none."""
        return []


def task_of(settings: Settings, seed: int) -> Tclsta:
    """The task that the setting `streams` names."""
    if settings.streams == "both":
        require(settings.model != "transformer", "setting 'model': 'transformer' needs workload.streams=motion")
        return Tclsta(settings, seed)
    require(settings.model != "conv3", "setting 'streams': 'motion' needs a published network: set workload.model")
    return MotionAlone(settings, seed)
