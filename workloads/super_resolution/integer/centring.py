"""Keeps the channels of a fast network alive while Muon trains it.

Spikes are never negative, so a step along a layer's mean input shifts its current for all pixels at once. Muon scales
even a weak gradient up to a full step. So a layer that adds more noise than detail falls silent within some hundred
steps, and a silent channel gets no gradient again. A gradient without that direction changes only the layer's features.
"""

from __future__ import annotations

import torch
import torch.nn.functional as F
from torch import Tensor

from neuro_engine.spike_units import round_to_spikes
from workloads.super_resolution.integer.fast import FastUpscaler
from workloads.super_resolution.integer.graph import INPUT, GraphConv


class Centring:
    """Takes the direction of the mean input out of gradients. `low` is as in `measure`.

    Attributes:
        convs: the layers that read spikes.
    """

    def __init__(self, network: FastUpscaler, low: Tensor) -> None:
        self._network = network
        self.convs = [conv for conv in network.graph.convs.values() if conv.node.sources[0].map != INPUT]
        self.measure(low)

    @torch.no_grad()
    def measure(self, low: Tensor) -> None:
        """Find each layer's mean input for pixels (B, 3, h, w)."""
        maps = {INPUT: self._network.encode_input(low)[0]}
        for name, conv in list(self._network.graph.convs.items())[:-1]:
            maps[name] = round_to_spikes(compute_current(conv, maps), conv.node.max_spikes)
        self._directions: dict[GraphConv, Tensor] = {}
        for conv in self.convs:
            mean = maps[conv.node.sources[0].map].mean((0, 2, 3))
            self._directions[conv] = F.normalize(mean.repeat_interleave(conv.node.side**2), dim=0)

    def centre(self, conv: GraphConv, grad: Tensor) -> Tensor:
        """The gradient of a layer's weights without that direction."""
        rows, direction = grad.flatten(1), self._directions[conv]
        return rows.addr(rows @ direction, direction, alpha=-1).view(grad.shape)

    def centre_gradients(self) -> None:
        """Replace the gradients of all layers."""
        for conv in self.convs:
            if (grad := conv.weight.grad) is not None:
                grad.copy_(self.centre(conv, grad))


def compute_current(conv: GraphConv, maps: dict[str, Tensor]) -> Tensor:
    """A layer's current for the maps before it, in plain torch."""
    node = conv.node
    current = F.conv2d(maps[node.sources[0].map], *conv.synapse_weights(), padding=node.side // 2)
    return current + maps[node.skip] if node.skip else current
