"""Max-pooling."""

from __future__ import annotations

from collections.abc import Sequence

import torch
import triton
import triton.language as tl
from torch import Tensor

from neuro_engine.kernels.fused.bits import cache_events, find_cached_events, pack
from neuro_engine.kernels.fused.launch import empty, load, run, tile, tile_map
from neuro_engine.kernels.native.checks import check_map, pixels
from neuro_engine.kernels.native.maps import WIDEST_POOL


@triton.jit
def _pool(x, out, winner, pixels, c, h, w, k, P: tl.constexpr, C: tl.constexpr):
    """A program has pixels of the result. The first of equal values wins."""
    p, i, at, inside = tile(pixels, c, P, C)
    ow = w // k
    row = p // ow  # of all images
    corner = (row // (h // k) * h + row % (h // k) * k) * w + p % ow * k
    best = load(x, corner[:, None] * c + i[None, :], inside)
    position = tl.zeros((P, C), tl.int32)
    for j in range(1, k * k):
        v = load(x, (corner + j // k * w + j % k)[:, None] * c + i[None, :], inside)
        position = tl.where(v > best, j, position)
        best = tl.where(v > best, v, best)
    tl.store(out + at, best.to(out.dtype.element_ty), mask=inside)
    tl.store(winner + at, position.to(tl.uint8), mask=inside)


@triton.jit
def _unpool(grad, winner, out, pixels, c, h, w, k, P: tl.constexpr, C: tl.constexpr):
    """A program has pixels of the input. Those that did not win, or lie in no window, get 0."""
    p, i, at, inside = tile(pixels, c, P, C)
    row, x = p // w, p % w
    y = row % h
    windowed = inside & ((y // k < h // k) & (x // k < w // k))[:, None]
    window = (row // h * (h // k) + y // k) * (w // k) + x // k
    offsets = window[:, None] * c + i[None, :]
    won = tl.load(winner + offsets, mask=windowed, other=255).to(tl.int32) == (y % k * k + x % k)[:, None]
    tl.store(out + at, tl.where(won, load(grad, offsets, windowed), 0.0).to(out.dtype.element_ty), mask=inside)


def pool_forward(x: Tensor, k: int) -> tuple[Tensor, Tensor]:
    """See `native.pool_forward`. The maxima of spikes are spikes, and get bits too."""
    x = check_map("pool", x, (4,))
    n, c, h, w = x.shape
    if not 1 <= k <= WIDEST_POOL or h < k or w < k:
        raise ValueError(
            f"pool: expected a window from 1 to {WIDEST_POOL} that fits into the map, got {k} for {tuple(x.shape)}"
        )
    shape = (n, c, h // k, w // k)
    out, winner = empty(shape, x.dtype, x), empty(shape, torch.uint8, x)
    grid, rows, width = tile_map(pixels(shape), c)
    run(_pool, grid, x, out, winner, pixels(shape), c, h, w, k, P=rows, C=width)
    if (events := find_cached_events(x)) and events.spikes:
        cache_events(out, pack(out, known=True))
    return out, winner


def pool_backward(grad: Tensor, winner: Tensor, shape: Sequence[int], k: int) -> Tensor:
    grad, winner = check_map("gradient", grad, (4,)), check_map("winners", winner, (4,))
    n, c, h, w = shape
    if not grad.shape == winner.shape == (n, c, h // k, w // k):
        raise ValueError(f"gradient: expected {tuple(winner.shape)}, got {tuple(grad.shape)} for a map of {shape}")
    out = empty(shape, grad.dtype, grad)
    grid, rows, width = tile_map(pixels(shape), c)
    run(_unpool, grid, grad, winner, out, pixels(shape), c, h, w, k, P=rows, C=width)
    return out
