"""Max-pooling, flattening, and rounding to binary16."""

from __future__ import annotations

import ctypes
import math
from collections.abc import Sequence

import torch
from torch import Tensor

from neuro_engine.kernels import buffers
from neuro_engine.kernels.native.binding import VALUES, call, int64, kernel, pointer
from neuro_engine.kernels.native.checks import check_map, transpose_maps

WIDEST_POOL = 15
"""Side of the largest window that the kernels can pool over."""
_ROUNDED = 1 << 14  # as in csrc
_SEEDS = 2**32


def pool_forward(x: Tensor, k: int) -> tuple[Tensor, Tensor]:
    """Max-pooling over k x k windows: the maxima, and the position of each in its window, uint8."""
    x = check_map("pool", x, (4,))
    n, c, h, w = x.shape
    if not 1 <= k <= WIDEST_POOL or h < k or w < k:
        raise ValueError(
            f"pool: expected a window from 1 to {WIDEST_POOL} that fits into the map, got {k} for {tuple(x.shape)}"
        )
    out, winner = buffers.empty((n, c, h // k, w // k), x.dtype), buffers.empty((n, c, h // k, w // k), torch.uint8)
    call(
        kernel("pool_forward"), pointer("pool", x, *VALUES), x.dtype == torch.float16, int64(n), int64(h), int64(w),
        int64(c), int64(k), pointer("maxima", out, x.dtype), pointer("winners", winner, torch.uint8),
        tasks=n * (h // k),
    )  # fmt: skip
    return out, winner


def pool_backward(grad: Tensor, winner: Tensor, shape: Sequence[int], k: int) -> Tensor:
    """The gradient of the input of `pool_forward`, which has the shape `shape`."""
    grad = check_map("gradient", grad, (4,))
    if not 1 <= k <= WIDEST_POOL or len(shape) != 4:
        raise ValueError(
            f"pool: expected a window from 1 to {WIDEST_POOL} and a map of 4 dimensions, got {k} for {shape}"
        )
    if grad.shape != winner.shape or tuple(grad.shape) != (*shape[:2], shape[2] // k, shape[3] // k):
        raise ValueError(f"gradient: expected {tuple(winner.shape)}, got {tuple(grad.shape)} for a map of {shape}")
    winner = winner.contiguous(memory_format=torch.channels_last)
    n, c, h, w = shape
    out = buffers.empty(shape, grad.dtype)
    call(
        kernel("pool_backward"), pointer("gradient", grad, *VALUES), pointer("winners", winner, torch.uint8),
        grad.dtype == torch.float16, int64(n), int64(h), int64(w), int64(c), int64(k),
        pointer("result", out, grad.dtype), tasks=n * h,
    )  # fmt: skip
    return out


def flatten_maps(x: Tensor) -> Tensor:
    """Maps (T, B, C, ...) whose channels are next to each other, as (T, B, F) in torch's usual order."""
    if x.dim() < 4 or not (x.is_cpu and x.dtype in VALUES and x.movedim(2, -1).is_contiguous()):
        raise ValueError(
            f"maps: expected float32 or float16 (T, B, C, ...) with neighbouring channels on the CPU, got {x.dtype} "
            f"{tuple(x.shape)} with strides {x.stride()} on {x.device}"
        )
    steps, batch, c, *sides = x.shape
    area = math.prod(sides)
    out = buffers.empty_strided((steps, batch, c * area), (batch * c * area, c * area, 1), x.dtype)
    return transpose_maps(x, out, steps * batch, area)


def round_half(x: Tensor, seed: int = 0) -> Tensor:
    """Round float32 values to binary16 and return them as float32.

    Args:
        x: any shape.
        seed: 0 rounds to nearest, ties to even. Any other number rounds up or down, with the probability of the
            remainder.

    Raises:
        ValueError: if `x` is not float32 on the CPU, or the seed is not a 32-bit number.
    """
    if not 0 <= seed < _SEEDS:
        raise ValueError(f"expected a seed from 0 to 2^32 - 1, got {seed}")
    out = torch.empty_like(x)  # it has the strides of x if those leave no gaps
    if x.stride() != out.stride():
        x = x.contiguous()
        out = torch.empty_like(x)
    given, rounded = (values.as_strided((x.numel(),), (1,)) for values in (x, out))  # in the order of memory
    call(
        kernel("round_half"), pointer("values", given, torch.float32), int64(x.numel()), ctypes.c_uint32(seed),
        pointer("result", rounded, torch.float32), tasks=-(-x.numel() // _ROUNDED),
    )  # fmt: skip
    return out
