"""Models what a prediction costs on a chip. It is the forward pass of training, without what only BP needs."""

from __future__ import annotations

from collections.abc import Container
from dataclasses import replace

from neuro_engine.chip import Chip
from neuro_engine.chip.schema import MembranePolicy
from neuro_engine.cost import Cost, cost
from neuro_engine.trace import TensorClass, Trace


def prediction_cost(trace: Trace, chip: Chip) -> Cost:
    """The cost of a forward pass that no backward pass follows.

    Args:
        trace: the forward pass, as the engines counted it.
        chip: the chip.
    """
    policy = replace(chip.policy, membrane=MembranePolicy.STORE16)  # with `recompute`, FP would run twice
    return cost(drop_membrane_writes(trace, trace.layers), replace(chip, policy=policy))


def drop_membrane_writes(trace: Trace, layers: Container[str]) -> Trace:
    """A trace in which these layers do not store their membranes, because no BP will read them."""
    changed = Trace()
    changed.steps, changed.samples = trace.steps, trace.samples
    for layer, shape in trace.geometry.items():
        changed.describe(layer, shape)
    for layer, engine, count in trace:
        writes = dict(count.writes)
        if layer in layers and TensorClass.SPIKES in writes:  # the membrane of a readout is its output
            writes.pop(TensorClass.MEMBRANE, None)
        changed.record(layer, engine, replace(count, writes=writes))
    return changed
