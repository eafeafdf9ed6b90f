"""The kernels of a batch norm, for a current (T N, C, ...) of which each time step has its own statistics.

The stored current is replaced by its standardised values. So the neurons' kernels need only gamma and beta, which are
the same for all steps.
"""

from __future__ import annotations

import torch
from torch import Tensor

from neuro_engine.kernels import native


def standardise_steps_(current: Tensor, steps: int, epsilon: float) -> tuple[Tensor, Tensor, Tensor]:
    """Give each step mean 0 and variance 1, in place. Returns its mean, (biased) variance and 1 / std, each (T, C)."""
    maps = current.chunk(steps)
    mean, variance = map(torch.stack, zip(*map(native.channel_statistics, maps), strict=True))
    inverse = torch.rsqrt(variance + epsilon)
    zeros = torch.zeros(current.shape[1])
    for values, scale, shift in zip(maps, inverse.float(), (-mean * inverse).float(), strict=True):
        native.norm_backward_(values, values, zeros, scale, shift)  # this kernel computes any affine function
    return mean, variance.float(), inverse


def propagate_steps_(grad: Tensor, standardised: Tensor, gamma: Tensor, inverse: Tensor) -> Tensor:
    """Replace the gradient of the norm's output by that of the current. Returns its non-zeros at each pixel.

    Args:
        grad: (T N, C, ...), with its channels next to each other.
        standardised: the current after `standardise_steps_`.
        gamma: factor on the standardised current (C,).
        inverse: 1 / std (T, C).
    """
    grads, maps = grad.chunk(len(inverse)), standardised.chunk(len(inverse))
    sums = torch.stack(list(map(_sum_by_channel, grads, maps)), 1).double()
    zero, one = torch.zeros(()), torch.ones(())
    _, _, factors = native.norm_gradients(sums, gamma * inverse, zero, one, native.pixels(maps[0].shape))
    return torch.cat(list(map(native.norm_backward_, grads, maps, *factors)))


def _sum_by_channel(grad: Tensor, values: Tensor) -> Tensor:
    """The sum of a gradient, and that of its products with the values: (2, C). Torch gets both in one pass."""
    zeros, ones = torch.zeros(grad.shape[1]), torch.ones(grad.shape[1])
    _, products, total = torch.ops.aten.native_batch_norm_backward(
        grad, values, ones, None, None, save_mean=zeros, save_invstd=ones, train=True, eps=0.0,
        output_mask=[False, True, True],
    )  # fmt: skip
    return torch.stack([total, products])
