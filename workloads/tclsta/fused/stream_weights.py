"""Learns the weights of the motion stream and of the frozen streams, from sums over clips that are left out.

A worker adds up the loss of its clips under each of some pairs of weights, and the aggregator takes the best pair.
"""

from __future__ import annotations

from typing import Final

import torch
from torch import Tensor

from neurofed.errors import UpdateError
from workloads.pretrained.statistics import Sums

OCTAVES: Final = torch.cartesian_prod(torch.arange(-12, 7) / 3, torch.arange(-12, 7) / 3)
"""The binary logarithms of the pairs."""
LOSS_SUMS_SIZE: Final = len(OCTAVES)
_LEVELS_PER_NAT: Final = 1 << 10
_WRONG_LABEL_SHARE: Final = 0.02
"""It bounds the loss of a clip, so that a few wrong labels do not decide."""
_PRIOR_NATS: Final = 0.5
"""The cost of an octave away from equal weights. It decides if the clips are few, or all of them are easy."""
_MIN_REMAINING_SHARE: Final = 0.25
"""With one clip a class, motion keeps the smallest weight of `OCTAVES`, in place of none."""


def sum_losses(motion: Tensor, frozen: Tensor, labels: Tensor) -> Sums:
    """The sums for both logits (N, classes), and class indices (N,)."""
    sums = []
    for motion_weight, frozen_weight in OCTAVES.exp2():
        right = (motion_weight * motion + frozen_weight * frozen).softmax(1).gather(1, labels[:, None])
        losses = -((1 - _WRONG_LABEL_SHARE) * right + _WRONG_LABEL_SHARE / motion.shape[1]).log()
        sums.append((losses * _LEVELS_PER_NAT).round().long().sum())
    return torch.stack(sums).numpy()


def fit_stream_weights(totals: Sums) -> Tensor:
    """The weights (2,) of motion and frozen streams. Raises `UpdateError` if no clips can have these totals."""
    if totals.min() < 0:
        raise UpdateError("no clips can have these totals, so a worker has sent wrong feature statistics")
    costs = torch.tensor(totals / _LEVELS_PER_NAT) + _PRIOR_NATS * OCTAVES.abs().sum(1)
    return OCTAVES[costs.argmin()].exp2()


def discount_motion(weights: Tensor, class_clips: Sums) -> Tensor:
    """The weights (2,) with less motion if the classes have few clips. Validation clips chose the square, for X-CLIP.

    A clip that is left out then takes much of its class with it, and its loss overrates the motion stream.
    """
    clips_a_class = float(class_clips[class_clips > 0].mean())
    remaining_share = max(_MIN_REMAINING_SHARE, 1 - 1 / clips_a_class)
    return weights * torch.tensor([remaining_share**2, 1.0])
