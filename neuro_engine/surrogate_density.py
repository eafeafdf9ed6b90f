"""Measures how many neurons have a surrogate gradient. BP needs the errors of only these."""

from __future__ import annotations

import torch
from torch import Tensor

from neuro_engine.layers import SpikingLayer, record_membranes
from neuro_engine.network import SpikingNetwork
from neuro_engine.step_state import StepState


def measure_surrogate_densities(network: SpikingNetwork, inputs: Tensor) -> dict[str, float]:
    """For each layer that fires, the fraction of its neurons and time steps whose surrogate gradient is not zero.

    It takes one forward pass of `inputs` (T, B, ...), which changes neither buffers nor random generators.
    """
    layers = {
        layer.name: layer
        for _, layer in network.engine_layers()
        if isinstance(layer, SpikingLayer) and layer.neuron.max_spikes == 1
    }
    if not layers:
        return {}
    state = StepState(network)
    with torch.no_grad(), record_membranes(network, layers) as membranes:
        network(inputs)
    state.restore_buffers()
    state.restore_generators()
    densities = {}
    for name, membrane in membranes.items():
        layer = layers[name]
        if layer.surrogate is not None and membrane.numel():
            threshold = layer.neuron.threshold if layer.threshold is None else layer.threshold.detach()
            densities[name] = int(layer.surrogate.derivative(membrane - threshold).count_nonzero()) / membrane.numel()
    return densities
