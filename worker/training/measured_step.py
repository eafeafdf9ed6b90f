"""Describes a round's mean training step for `neurofed profile RUN` and the pictures of the chip."""

from __future__ import annotations

from torch import Tensor

from neuro_engine.core_group import CoreGroup
from neuro_engine.network import SpikingNetwork
from neuro_engine.studies.measured_step import MeasuredStep
from neuro_engine.surrogate_density import measure_surrogate_densities
from neuro_engine.trace import Trace
from neurofed import metrics


def is_described(round_number: int, rounds: int) -> bool:
    """True for the rounds 1, 2, 4, 8, ... and the last. Each description costs a forward pass and some bytes."""
    return round_number == rounds or round_number.bit_count() == 1


def compute_step_metrics(trace: Trace, group: CoreGroup, inputs: object) -> dict[str, float]:
    """The metrics `step/...` of a round's trace.

    Args:
        trace: all steps of the round.
        group: has trained the network.
        inputs: those of the last step. Surrogate gradients are measured only if they are a tensor (T, B, ...).
    """
    if not trace.geometry:
        return {}
    densities = {}
    if isinstance(inputs, Tensor) and isinstance(group.network, SpikingNetwork):
        part = inputs[:, : group.micro_batch] if group.micro_batch else inputs
        densities = measure_surrogate_densities(group.network, part)
    return {f"{metrics.STEP}/{name}": value for name, value in MeasuredStep.of_trace(trace, densities).table().items()}
