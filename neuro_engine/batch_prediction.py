"""Predicts a large batch of a convolutional network in parts.

The maps of a few examples stay in a cache, and the network takes them in one kernel call. Those of a whole batch would
need fresh memory for each layer.
"""

from __future__ import annotations

from typing import Any

import torch
from torch import Tensor, nn

from neuro_engine.plain_chain import may_split_batches


def predict_batch(model: nn.Module, inputs: Any) -> Tensor:
    """`model(inputs)` without gradients. The last bits can differ, as they do between batches of different sizes."""
    token = may_split_batches.set(True)
    try:
        with torch.no_grad():
            outputs: Tensor = model(inputs)
    finally:
        may_split_batches.reset(token)
    return outputs
