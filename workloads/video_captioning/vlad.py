"""Learnable vectors of locally aggregated descriptors (VLAD): turns the maps of a frame into one vector.

V_k = sum_ij a_k(ij) (x(ij) - c_k) over the positions ij of a map, for K centres c_k. The assignment a is a softmax over
the centres, or the state of a convolutional GRU that runs over the frames (Xu et al. 2018, SeqVLAD). Each V_k is
normalised (intra-normalisation), and then all of them together.
"""

from __future__ import annotations

from typing import Literal

import torch
import torch.nn.functional as F
from torch import Tensor, nn

from neuro_engine.built_in import mark_workload_module

Assignment = Literal["softmax", "gru"]


@mark_workload_module
class SoftAssignment(nn.Module):
    """Turns descriptors (T, B, H, W, D) into shares (T, B, H, W, K), which sum to 1 over the centres.

    Args:
        features: length D of a descriptor.
        centres: number of centres K.
    """

    def __init__(self, features: int, centres: int) -> None:
        super().__init__()
        self.score = nn.Linear(features, centres)

    def forward(self, x: Tensor) -> Tensor:
        """Compute the shares, for each frame separately."""
        return self.score(x).softmax(-1)  # type: ignore[no-any-return]


@mark_workload_module
class GruAssignment(nn.Module):
    """Turns descriptors (T, B, H, W, D) into the states (T, B, H, W, K) of a convolutional GRU, from -1 to 1.

    Input weights are 3x3, recurrent weights are 1x1. Gates are hard sigmoids, clip(x / 5 + 1 / 2, 0, 1).

    Args:
        features: length D of a descriptor.
        centres: number of centres K.
    """

    def __init__(self, features: int, centres: int) -> None:
        super().__init__()
        self.input = nn.Conv2d(features, 3 * centres, 3, padding=1)
        self.gates = nn.Conv2d(centres, 2 * centres, 1, bias=False)
        self.candidate = nn.Conv2d(centres, centres, 1, bias=False)

    def forward(self, x: Tensor) -> Tensor:
        """Compute the states, from the first frame to the last."""
        driven = self.input(x.flatten(0, 1).permute(0, 3, 1, 2)).movedim(1, 3).unflatten(0, x.shape[:2])
        # On such small maps, products are faster than 1x1 convolutions.
        gates, candidate = self.gates.weight.flatten(1), self.candidate.weight.flatten(1)
        state = torch.zeros_like(driven[0].chunk(3, 3)[0])
        states = []
        for step in driven:
            reset, update, fresh = step.chunk(3, 3)
            by_reset, by_update = F.linear(state, gates).chunk(2, 3)
            r, z = _hard_sigmoid(reset + by_reset), _hard_sigmoid(update + by_update)
            state = (1 - z) * torch.tanh(fresh + F.linear(r * state, candidate)) + z * state
            states.append(state)
        return torch.stack(states)


def _hard_sigmoid(x: Tensor) -> Tensor:
    return (0.2 * x + 0.5).clamp(0, 1)


@mark_workload_module
class Vlad(nn.Module):
    """Turns maps (T, B, C, H, W) into vectors (T, B, K D) of length sqrt(K D), so that a mean squared entry is 1.

    Args:
        channels: number of channels C of a map.
        features: length D to which the channels are reduced.
        centres: number of centres K.
        assignment: "softmax" or "gru", see the module.
    """

    def __init__(self, channels: int, features: int, centres: int, assignment: Assignment) -> None:
        super().__init__()
        self.reduce = nn.Linear(channels, features)
        make = GruAssignment if assignment == "gru" else SoftAssignment
        self.assign = make(features, centres)
        self.centres = nn.Parameter(torch.rand(centres, features) / 2)

    @property
    def width(self) -> int:
        """Number of entries K D of a vector."""
        return self.centres.numel()

    def forward(self, maps: Tensor) -> Tensor:
        """One vector for each frame. A map without spikes also gets a vector of this length."""
        x = F.relu(self.reduce(maps.permute(0, 1, 3, 4, 2)))
        share = self.assign(x).flatten(2, 3).transpose(2, 3)
        residual = share @ x.flatten(2, 3) - share.sum(3, keepdim=True) * self.centres
        vector = F.normalize(F.normalize(residual, dim=3).flatten(2), dim=2)
        scaled: Tensor = vector * vector.shape[2] ** 0.5
        return scaled
