"""Kernels for a batch norm: statistics by channel, and the gradient that they cause in the whole channel."""

from __future__ import annotations

from typing import NamedTuple

import torch
from torch import Tensor

from neuro_engine.kernels.native.binding import VALUES, call, kernel, pointer
from neuro_engine.kernels.native.checks import check_map, check_per_channel, pixels

_ROWS = 1024  # as in csrc


def channel_statistics(y: Tensor) -> tuple[Tensor, Tensor]:
    """Mean and (biased) variance over all pixels of a map, by channel: (C,) float64."""
    y = check_map("map", y)
    count, c = pixels(y.shape), y.shape[1]
    tasks = -(-count // _ROWS)
    sums = torch.empty(tasks, 2, c)
    call(
        kernel("channel_sums"), pointer("map", y, *VALUES), y.dtype == torch.float16, count, c,
        pointer("sums", sums, torch.float32), tasks=tasks,
    )  # fmt: skip
    mean, square = (sums.sum(0, dtype=torch.float64) / count).unbind()
    first = y.movedim(1, -1).reshape(-1, c)[0]  # the kernel subtracts this value from all others
    return mean + first, (square - mean * mean).clamp_(min=0)


class Normalisation(NamedTuple):
    """What a batch norm does with the current of a batch, one value for each channel.

    Attributes:
        mean: mean of the current.
        variance: its (biased) variance, float32.
        inverse: 1 / sqrt(variance + epsilon).
        scale: factor on the current, float32.
        shift: added to the product, float32.
    """

    mean: Tensor
    variance: Tensor
    inverse: Tensor
    scale: Tensor
    shift: Tensor


def normalisation(y: Tensor, gamma: Tensor, beta: Tensor, epsilon: float) -> Normalisation:
    """Find the normalisation of a map: gamma (y - mean) / std + beta = scale y + shift."""
    mean, variance = channel_statistics(y)
    inverse = torch.rsqrt(variance + epsilon)
    scale, shift = gamma * inverse, beta - mean * gamma * inverse
    return Normalisation(mean, variance.to(torch.float32), inverse, scale.to(torch.float32), shift.to(torch.float32))


def norm_gradients(
    sums: Tensor, gamma: Tensor, mean: Tensor, inverse: Tensor, count: int
) -> tuple[Tensor, Tensor, tuple[Tensor, Tensor, Tensor]]:
    """The gradients of a batch norm's parameters, and the factors with which `norm_backward_` gives that of its input.

    Args:
        sums: by channel, the sum of the gradient and that of its products with the map: (2, C) float64.
        gamma: factor on the normalised map (C,).
        mean: as in `Normalisation`.
        inverse: as in `Normalisation`.
        count: number of pixels.

    Returns:
        The gradients of gamma and beta, and a, b and d in float32.
    """
    total, products = sums.unbind()
    grad_gamma = (products - mean * total) * inverse
    a = gamma * inverse
    b = -a * grad_gamma * inverse / count
    d = -a * total / count - b * mean
    return grad_gamma, total, (a.to(torch.float32), b.to(torch.float32), d.to(torch.float32))


def norm_backward_(grad: Tensor, y: Tensor, a: Tensor, b: Tensor, d: Tensor) -> Tensor:
    """Replace `grad` by a grad + b y + d, in place. a, b and d have one value per channel.

    Args:
        grad: a map whose channels are next to each other.
        y: a map of the same shape and type.
        a: (C,) float32.
        b: (C,) float32.
        d: (C,) float32.

    Returns:
        The number of non-zeros of the result at each pixel, (N, H, W) or (N,) int32.
    """
    y = check_map("map", y)
    if y.shape != grad.shape:
        raise ValueError(f"gradient: expected {tuple(y.shape)}, got {tuple(grad.shape)}")
    count, c = pixels(y.shape), y.shape[1]
    factors = [check_per_channel(name, x, c) for name, x in (("a", a), ("b", b), ("d", d))]
    nonzeros = torch.empty((y.shape[0], *y.shape[2:]), dtype=torch.int32)
    call(
        kernel("norm_backward"), pointer("gradient", grad, y.dtype), pointer("map", y, *VALUES),
        y.dtype == torch.float16, *(pointer("factors", x, torch.float32) for x in factors), count, c,
        pointer("non-zeros", nonzeros, torch.int32), tasks=-(-count // _ROWS),
    )  # fmt: skip
    return nonzeros
