"""Trains only the last layers of a network (`--late-layers`). The earlier ones need no BP, WG and update."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from torch import nn

from neuro_engine.layers import Chain, EngineLayer
from neuro_engine.network import SpikingNetwork


@contextmanager
def freeze_early_layers(network: SpikingNetwork, count: int) -> Iterator[None]:
    """Context manager: freezes all but the last layers. Heads that the host computes are always trained.

    Args:
        network: a network in training mode.
        count: number of layers with parameters that are still trained; 0 means all.
    """
    early = _find_early_layers(network, count)
    parameters = [parameter for layer in early for parameter in layer.parameters() if parameter.requires_grad]
    for parameter in parameters:
        parameter.requires_grad_(False)
        parameter.grad = None
    for layer in early:
        layer.eval()  # else a batch norm would still change its statistics
    try:
        yield
    finally:
        for parameter in parameters:
            parameter.requires_grad_(True)
        for layer in early:
            layer.train()


def find_frozen_names(network: SpikingNetwork, count: int) -> frozenset[str]:
    """The `state_dict` names of the tensors that `freeze_early_layers` freezes."""
    early = {
        id(tensor) for layer in _find_early_layers(network, count) for tensor in (*layer.parameters(), *layer.buffers())
    }
    return frozenset(name for name, tensor in network.state_dict(keep_vars=True).items() if id(tensor) in early)


def _find_early_layers(network: SpikingNetwork, count: int) -> list[nn.Module]:
    return [layer for stage in _list_stages(network.layers)[:-count] for layer in stage] if count else []


def _list_stages(module: nn.Module) -> list[list[nn.Module]]:
    """The layers with parameters, in the order of their definition. Those of parallel streams share a stage."""
    children = list(module.children())
    if isinstance(module, EngineLayer) or not children:
        return [[module]] if any(parameter.requires_grad for parameter in module.parameters()) else []
    child_stages = [_list_stages(child) for child in children]
    streams = not isinstance(module, Chain | nn.Sequential | nn.ModuleList) and len(set(map(len, child_stages))) == 1
    if streams and all(isinstance(child, Chain) for child in children):
        return [[layer for stage in stages for layer in stage] for stages in zip(*child_stages, strict=True)]
    return [stage for stages in child_stages for stage in stages]
