"""Describes a round's mean training step for `neurofed profile RUN` and the pictures of the chip."""

from __future__ import annotations

from torch import Tensor

from neuro_engine.core_group import CoreGroup
from neuro_engine.network import SpikingNetwork
from neuro_engine.studies.measured_step import MeasuredStep
from neuro_engine.surrogate_density import measure_surrogate_densities
from neuro_engine.trace import Trace
from neurofed import metrics

_MEASURED_EXAMPLES = 8
"""Their membranes show the density of a surrogate gradient. Those of a whole batch can take longer than a step."""


def is_described(round_number: int, rounds: int) -> bool:
    """True for the rounds 1, 2, 4, 8, ... and the last. Each description costs some bytes, and up to a forward pass."""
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
        part = inputs[:, : min(group.micro_batch or _MEASURED_EXAMPLES, _MEASURED_EXAMPLES)]
        densities = measure_surrogate_densities(group.network, part)
    table = MeasuredStep.of_trace(trace, densities).table()
    return {f"{metrics.STEP}/{name}": value for name, value in table.items()}
