"""Models what a prediction costs on a chip. It is the forward pass of training, without what only BP needs."""

from __future__ import annotations

from neuro_engine.chip import Chip
from neuro_engine.cost import Cost, cost
from neuro_engine.cost.prediction import disable_recomputing, drop_membrane_writes, trim_to_prediction
from neuro_engine.trace import Trace

__all__ = ["compute_forward_cost", "drop_membrane_writes", "prediction_cost"]


def prediction_cost(trace: Trace, chip: Chip) -> Cost:
    """The cost of a forward pass that no backward pass follows.

    Args:
        trace: the forward pass, as the engines counted it.
        chip: the chip.
    """
    return compute_forward_cost(trim_to_prediction(trace, chip), chip)


def compute_forward_cost(forward: Trace, chip: Chip) -> Cost:
    """The cost of a trace that has only forward passes."""
    return cost(forward, disable_recomputing(chip))
