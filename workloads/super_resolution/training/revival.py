"""Restarts the channels of a fast network that have stopped firing. They get no gradient, so training cannot."""

from __future__ import annotations

import math

import torch
from torch import Tensor

from neuro_engine.spike_units import round_to_spikes
from workloads.super_resolution.integer.centring import compute_current
from workloads.super_resolution.integer.fast import FastUpscaler
from workloads.super_resolution.integer.graph import INPUT
from workloads.super_resolution.training.symmetry import TURNS, average_turns

_SILENT_RATE, _NEW_RATE = 0.005, 0.5


@torch.no_grad()
def revive_channels(network: FastUpscaler, low: Tensor, generator: torch.Generator) -> None:
    """Give new weights to channels that are silent for pixels (B, 3, h, w). The result hardly changes.

    The next layer starts with weights of 0 for them. So maps that also feed a shortcut stay as they are.
    """
    convs = network.graph.convs
    shortcuts = {conv.node.skip for conv in convs.values()}
    maps = {INPUT: network.encode_input(low)[0]}
    for (name, conv), reader in zip(convs.items(), list(convs.values())[1:], strict=False):
        rates = (compute_current(conv, maps) > 0.5).float().mean((0, 2, 3))
        silent = (rates.view(TURNS, -1).mean(0) < _SILENT_RATE).repeat(TURNS)
        if name not in shortcuts and silent.any():
            fresh = torch.randn(conv.weight.shape, generator=generator) * math.sqrt(TURNS / conv.weight[0].numel())
            conv.weight[silent] = average_turns(name, network.scale, fresh).to(low)[silent]
            conv.bias[silent] = 1.0
            gain = conv.synapse_weights()[1][silent]
            threshold = compute_current(conv, maps).transpose(0, 1).flatten(1).quantile(1 - _NEW_RATE, dim=1)
            conv.bias[silent] -= average_turns(name, network.scale, threshold)[silent] / gain
            reader.weight[:, silent] = 0
        maps[name] = round_to_spikes(compute_current(conv, maps), conv.node.max_spikes)
