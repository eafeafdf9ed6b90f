"""Predicts a large batch of a small convolutional network in parts.

The maps of a few examples stay in a cache, and the network takes them in one kernel call. Those of a whole batch would
need fresh memory for each layer.
"""

from __future__ import annotations

from typing import Any

import torch
from torch import Tensor, nn

from neuro_engine.engines.prepared import FixedWeights
from neuro_engine.network import SpikingNetwork
from neuro_engine.plain_chain import MAX_EXAMPLES, is_changed, predict_at_once

_MAX_WEIGHTS = 1 << 17
"""Each part reads all weights again, so they must stay in a cache, too."""


def predict_batch(model: nn.Module, inputs: Any) -> Tensor:
    """`model(inputs)` without gradients. The last bits can differ, as they do between batches of different sizes."""
    with torch.no_grad():
        outputs = FixedWeights().run(_predict_parts, model, inputs) if _gains_by_parts(model, inputs) else None
        return model(inputs) if outputs is None else outputs


def _gains_by_parts(model: nn.Module, inputs: Any) -> bool:
    if not isinstance(model, SpikingNetwork) or type(model).forward is not SpikingNetwork.forward or is_changed(model):
        return False
    if type(inputs) is not Tensor or inputs.dim() != 5 or inputs.shape[1] <= MAX_EXAMPLES:
        return False
    is_counted = any(layer.trace is not None for _, layer in model.engine_layers())  # each part would count the weights
    return not is_counted and sum(p.numel() for p in model.parameters()) <= _MAX_WEIGHTS


def _predict_parts(model: SpikingNetwork, inputs: Tensor) -> Tensor | None:
    """None if the network is no plain chain."""
    outputs = []
    for part in inputs.split(MAX_EXAMPLES, 1):
        if (output := predict_at_once(model.layers, part)) is None:
            return None
        outputs.append(output)
    return torch.cat(outputs, -2)  # a readout gives (B, O) or (T, B, O)
