"""Ties the weights of the fast network, so that a quarter turn of its input turns its result.

Each quarter of a map's channels is then the quarter before it, turned (Cohen and Welling 2016). One patch teaches all
four orientations, at the cost of one. The layers stay ordinary convolutions.
"""

from __future__ import annotations

from functools import partial

import torch
from torch import Tensor

from workloads.super_resolution.integer.fast import FastUpscaler

TURNS = 4


@torch.no_grad()
def tie_rotations(network: FastUpscaler) -> None:
    """Make the parameters symmetric, and all their later gradients. The width must be a multiple of `TURNS`."""
    for name, conv in network.graph.convs.items():
        average = partial(average_turns, name, network.scale)
        for parameter in conv.parameters():
            symmetric = average(parameter)
            parameter.copy_(symmetric * (parameter.norm() / symmetric.norm().clamp_min(1e-20)))
            parameter.register_hook(average)


def average_turns(layer: str, scale: int, x: Tensor) -> Tensor:
    """The symmetric part of a layer's weights or bias."""
    turn = partial(_turn, layer, scale)
    pair = x + turn(x)
    return (pair + turn(turn(pair))) / TURNS


def _turn(layer: str, scale: int, x: Tensor) -> Tensor:
    """The weights or the bias that do for a turned image what `x` does for the image."""
    if x.dim() == 4:
        x = x.rot90(1, (2, 3))
        if layer != "entry":  # the host's inputs have no direction
            x = x.roll(x.shape[1] // TURNS, 1)
    if layer == "exit":  # its channels are the pixels of a block
        return x.reshape(3, scale, scale, -1).rot90(1, (1, 2)).reshape(x.shape)
    return x.roll(len(x) // TURNS, 0)
