"""Max-pooling, flattening, and rounding to binary16."""

from __future__ import annotations

import math
from collections.abc import Sequence

import torch
from torch import Tensor

from neuro_engine.kernels import buffers
from neuro_engine.kernels.native.binding import VALUES, address, call, flat_pointer, kernel, pointer
from neuro_engine.kernels.native.checks import empty_maps, read_maps, transpose_maps

WIDEST_POOL = 15
"""Side of the largest window that the kernels can pool over."""
_ROUNDED = 1 << 14  # as in csrc
_ROUNDED_INPUTS = 1 << 19
"""With fewer for each thread, waking it takes as long as it saves."""
_SEEDS = 2**32


def pool_forward(x: Tensor, k: int) -> tuple[Tensor, Tensor]:
    """Max-pooling of (N, C, H, W) or (T, B, C, H, W): the maxima, and the position of each in its window, uint8."""
    if x.dim() not in (4, 5):
        raise ValueError(f"pool: expected 4 or 5 dimensions, got {tuple(x.shape)}")
    *images, c, h, w = shape = x.shape
    x, n = read_maps("pool", x, 2), math.prod(images)
    if not 1 <= k <= WIDEST_POOL or h < k or w < k:
        raise ValueError(
            f"pool: expected a window from 1 to {WIDEST_POOL} that fits into the map, got {k} for {tuple(shape)}"
        )
    pooled = (*images, c, h // k, w // k)
    out, winner = empty_maps(pooled, 2, x.dtype), empty_maps(pooled, 2, torch.uint8)
    call(
        kernel("pool_forward"), address(x), x.dtype == torch.float16, n, h, w, c, k, k,
        address(out), address(winner), tasks=n * (h // k),
    )  # fmt: skip
    return out, winner


def pool_backward(grad: Tensor, winner: Tensor, shape: Sequence[int], k: int) -> Tensor:
    """The gradient of the input of `pool_forward`, which has the shape `shape`."""
    if not 1 <= k <= WIDEST_POOL or len(shape) not in (4, 5):
        raise ValueError(
            f"pool: expected a window from 1 to {WIDEST_POOL} and a map of 4 or 5 dimensions, got {k} for {shape}"
        )
    *images, c, h, w = shape
    if grad.shape != winner.shape or tuple(grad.shape) != (*images, c, h // k, w // k):
        raise ValueError(f"gradient: expected {tuple(winner.shape)}, got {tuple(grad.shape)} for a map of {shape}")
    grad, winner = read_maps("gradient", grad, 2), read_maps("winners", winner, 2, (torch.uint8,))
    out, n = empty_maps(tuple(shape), 2, grad.dtype), math.prod(images)
    call(
        kernel("pool_backward"), address(grad), address(winner), grad.dtype == torch.float16, n, h,
        w, c, k, k, address(out), tasks=n * h,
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


def round_sequences(x: Tensor) -> Tensor:
    """Sequences (B, T, ...) in float32 as contiguous binary16 (T, B, ...). Torch would round them one by one."""
    if x.dim() < 2:
        raise ValueError(f"sequences: expected (B, T, ...), got {tuple(x.shape)}")
    (batch, steps, *features), x = x.shape, x.contiguous()
    given, out = flat_pointer("sequences", x, torch.float32), buffers.empty_strided((x.numel(),), (1,), torch.float16)
    tasks = -(-x.numel() // _ROUNDED_INPUTS)
    call(kernel("round_sequences"), given, batch, steps, math.prod(features), address(out), tasks=tasks)
    return out.view(steps, batch, *features)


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
        kernel("round_half"), pointer("values", given, torch.float32), x.numel(), seed,
        pointer("result", rounded, torch.float32), tasks=-(-x.numel() // _ROUNDED),
    )  # fmt: skip
    return out
