"""Which layers of an adapted module get analog values, and which get spikes. The chip only adds for spikes."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Any, TypeAlias

import torch
from torch import Tensor, nn

from neuro_engine.interop.arguments import Inputs, to_arguments
from neuro_engine.interop.module_copy import copy_module
from neuro_engine.layers import EngineLayer
from neuro_engine.meter.nonzeros import is_binary
from neuro_engine.network import SpikingNetwork

InputKinds: TypeAlias = tuple[Mapping[str, Any], ...]
"""For each of a network's layers on the engines, the attributes that say whether its input is analog."""
_ATTRIBUTES = ("analog_input", "analog_inputs")


def get_input_kinds(network: SpikingNetwork) -> InputKinds:
    """What the layers take now."""
    layers = (vars(layer) for _, layer in network.engine_layers())
    return tuple({name: layer[name] for name in _ATTRIBUTES if name in layer} for layer in layers)


def set_input_kinds(network: SpikingNetwork, kinds: InputKinds) -> None:
    """Give the layers the kinds of a copy of their network."""
    for (_, layer), attributes in zip(network.engine_layers(), kinds, strict=True):
        for name, value in attributes.items():
            if getattr(layer, name) != value:  # an assignment makes the network prepare its step again
                setattr(layer, name, value)


def are_spikes(inputs: Inputs) -> bool:
    """Whether the first tensor of a batch has only 0 and 1."""
    first = to_arguments(inputs).first
    return isinstance(first, Tensor) and is_binary(first)


@torch.no_grad()
def mark_analog_inputs(network: SpikingNetwork, inputs: Inputs) -> Tensor:
    """Mark the layers that get analog values for this input of the network. Returns the output of its last layer."""
    if not are_spikes(inputs):
        network.layers.follow(True)
    scratch = copy_module(network).eval()
    for (_, layer), (_, copied) in zip(network.engine_layers(), scratch.engine_layers(), strict=True):
        copied.register_forward_pre_hook(partial(_mark_values, layer))
    output: Tensor = scratch.layers(inputs)
    return output


def _mark_values(layer: EngineLayer, _copied: nn.Module, inputs: tuple[Any, ...]) -> None:
    if inputs and isinstance(inputs[0], Tensor):
        layer.analog_input |= not is_binary(inputs[0])
