"""Finds the layers whose inputs are numbers of spikes. A chip without multipliers takes these bit by bit."""

from __future__ import annotations

from torch import nn

from neuro_engine.layers.base import EngineLayer, engine_layers, follow
from neuro_engine.layers.binary_residual import BinaryResidual
from neuro_engine.layers.blocks import Chain, Residual
from neuro_engine.layers.current import Current
from neuro_engine.layers.graph import Graph


def follow_spike_counts(module: nn.Module, most: int) -> int:
    """Set `input_spikes` of the module's layers, if an input has up to `most` spikes in a step.

    Returns the same number for the output. 1 stands for single spikes, and for values, such as sums and means.
    """
    if isinstance(module, EngineLayer):
        module.input_spikes = max(module.input_spikes, most)
        return 1 if module.surrogate is None else module.neuron.max_spikes
    if isinstance(module, Chain | nn.Sequential):
        for layer in module.values() if isinstance(module, Chain) else module:
            most = follow_spike_counts(layer, most)
        return most
    if isinstance(module, Graph):
        outputs = {"": most}
        for name, layer in module.layers.items():
            first, *others = module.sources[name]
            outputs[name] = most = follow_spike_counts(layer, 1 if others else outputs.get(first, 1))
        return most
    if isinstance(module, BinaryResidual):
        if module.shortcut is not None:
            follow_spike_counts(module.shortcut, most)
        return follow_spike_counts(nn.Sequential(*module.body.values()), most)
    if isinstance(module, Current | Residual):
        for branch in module.children():
            follow_spike_counts(branch, most)
        return 1
    only_moves_spikes = most > 1 and not any(engine_layers(module)) and not follow(module, False)
    return most if only_moves_spikes else 1
