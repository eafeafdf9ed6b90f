"""The networks in NeuroFed, trained as on a worker: on a core group that counts operations."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

from torch import Tensor

from benchmarks.support.snn.nets import Net, sgd
from neuro_engine.calibration import calibrate
from neuro_engine.chip import Chip
from neuro_engine.core_group import CoreGroup, Step
from neuro_engine.models import Norm, assemble
from neuro_engine.network import SpikingNetwork
from neuro_engine.surrogate import triangle
from workloads.training.balancing import create_cross_entropy

RATE = 0.08
"""Firing rate to which the networks are calibrated. The target is at most 0.10."""
SURROGATE = triangle(0.5)
"""Half as wide as the library's default, so that only half as many gradients are not 0."""


@dataclass(frozen=True, slots=True)
class Variant:
    """A variant of our networks."""

    norm: Norm
    precision: Literal["fp16", "fp32"]
    counting: bool = True

    def __str__(self) -> str:
        return f"NeuroFed {self.precision} {self.norm}{'' if self.counting else ', not counting'}"


def build(net: Net, norm: Norm) -> SpikingNetwork:
    """Build the network from our layers. With "batch", fully connected layers have no norm, as in other libraries."""
    return assemble(
        net.layers,
        channels=net.channels,
        side=net.side,
        norm=norm,
        surrogate=SURROGATE,
        analog_input=net.constant,
    )


class OurTrainer:
    """Trains a network in NeuroFed and counts operations. The batch `sample` calibrates its gains."""

    def __init__(self, variant: Variant, net: Net, sample: Tensor) -> None:
        self.model = build(net, variant.norm)
        self.model.set_precision(variant.precision)
        calibrate(self.model, sample, RATE)
        self._group = CoreGroup(
            self.model, Chip.load("core20_28nm"), precision=variant.precision, tracing=variant.counting
        )
        self._optimizer = sgd(self.model.parameters())

    def step(self, inputs: Tensor, targets: Tensor) -> Step:
        """Make a training step with the mean cross-entropy."""
        return self._group.train_step(inputs, targets, create_cross_entropy(), self._optimizer)
