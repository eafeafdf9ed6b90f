"""SpikingJelly's transformer block and ours, with equal weights."""

from __future__ import annotations

from typing import Any

import torch
from spikingjelly.activation_based.model.spikformer import SpikformerBlock

from neuro_engine.layers import SpikingTransformerBlock
from neuro_engine.neuron import lif_node
from neuro_engine.surrogate import sigmoid


def equal_blocks(channels: int, heads: int) -> tuple[Any, Any]:
    """SpikingJelly's block and ours."""
    theirs = SpikformerBlock(channels, heads)
    neuron = lif_node(detach_reset=True)
    ours: Any = SpikingTransformerBlock(channels, heads, norm="batch", neuron=neuron, surrogate=sigmoid())
    attention, mlp = ours.attention.body, ours.mlp.body
    weights = [part[0].weight for part in (theirs.attn.proj_conv_bn, theirs.mlp.fc1, theirs.mlp.fc2)]
    layers = attention.query, attention.key, attention.value, attention.project, mlp.up, mlp.down
    with torch.no_grad():
        for layer, weight in zip(layers, (*theirs.attn.qkv_conv_bn[0].weight.chunk(3), *weights), strict=True):
            layer.weight.copy_(weight.unsqueeze(3))
        for part in (*theirs.modules(), *ours.modules()):
            if "BatchNorm" in type(part).__name__:
                part.bias.fill_(0.5)  # new norms would leave the attention almost silent, which favours ours
    return theirs, ours
