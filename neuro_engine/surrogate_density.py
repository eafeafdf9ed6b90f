"""Measures how many neurons have a surrogate gradient. BP needs the errors of only these."""

from __future__ import annotations

import torch
from torch import Tensor

from neuro_engine.layers import SpikingLayer, record_membranes
from neuro_engine.network import SpikingNetwork
from neuro_engine.step_state import StepState

_NEVER_ZERO = ("sigmoid", "atan", "fast_sigmoid", "erf", "straight_through")


def measure_surrogate_densities(network: SpikingNetwork, inputs: Tensor) -> dict[str, float]:
    """For each layer that fires, the fraction of its neurons and time steps whose surrogate gradient is not zero.

    If a surrogate has zeros, this takes one forward pass of `inputs` (T, B, ...), which changes neither buffers nor
    random generators.
    """
    layers = {
        layer.name: layer
        for _, layer in network.engine_layers()
        if isinstance(layer, SpikingLayer) and layer.neuron.max_spikes == 1
    }
    known = {name: 1.0 for name, layer in layers.items() if layer.surrogate and layer.surrogate.name in _NEVER_ZERO}
    if len(known) == len(layers):
        return known
    with record_membranes(network, layers.keys() - known.keys()) as membranes:
        run_without_effect(network, inputs)
    return known | {name: _measure_density(layers[name], x) for name, x in membranes.items() if x.numel()}


def _measure_density(layer: SpikingLayer, membrane: Tensor) -> float:
    assert layer.surrogate is not None
    threshold = layer.neuron.threshold if layer.threshold is None else layer.threshold.detach()
    return (
        sum(int(layer.surrogate.derivative(x - threshold).bool().count_nonzero()) for x in membrane) / membrane.numel()
    )


def run_without_effect(network: SpikingNetwork, inputs: Tensor) -> None:
    """A forward pass that changes neither buffers nor random generators."""
    state = StepState(network)
    with torch.no_grad():
        network(inputs)
    state.restore_buffers()
    state.restore_generators()
