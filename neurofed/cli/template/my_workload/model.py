"""The model: any torch module, such as one of snnTorch or SpikingJelly."""

from __future__ import annotations

from typing import TYPE_CHECKING

from my_workload.data import SIDE

if TYPE_CHECKING:
    from torch import nn


def create_model(classes: int, hidden: int = 64) -> nn.Module:
    """The network. NeuroFed seeds torch, and passes the number of classes. An argument with a default is a setting."""
    from neuro_engine.layers import Flatten, MaxPool2d, Readout, SpikingConv2d, SpikingLinear
    from neuro_engine.network import SpikingNetwork

    layers = {
        "conv": SpikingConv2d(1, 8, 3, padding=1),
        "pool": MaxPool2d(2),
        "flatten": Flatten(),
        "hidden": SpikingLinear(8 * (SIDE // 2) ** 2, hidden),
        "readout": Readout(hidden, classes),
    }
    return SpikingNetwork(layers)
