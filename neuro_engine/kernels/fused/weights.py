"""Standardises the weights of a layer. A program has one row, which the cache keeps between the passes over it."""

from __future__ import annotations

import torch
import triton
import triton.language as tl
from torch import Tensor

from neuro_engine.kernels.fused.launch import empty, load, run
from neuro_engine.kernels.native.checks import check_per_channel

_WIDTH = 1024


@triton.jit
def _standardise(w, gain, out, mean, inverse, n, epsilon, C: tl.constexpr):
    r, i = tl.program_id(0), tl.arange(0, C)
    w += r.to(tl.int64) * n
    out += r.to(tl.int64) * n
    total, square = tl.zeros((C,), tl.float32), tl.zeros((C,), tl.float32)
    for first in range(0, n, C):
        total += load(w, first + i, first + i < n)
    m = tl.sum(total, 0) / n
    for first in range(0, n, C):
        v = tl.where(first + i < n, load(w, first + i, first + i < n) - m, 0.0)
        square = tl.fma(v, v, square)
    scale = tl.div_rn(1.0, tl.sqrt_rn(tl.sum(square, 0) + epsilon))
    tl.store(mean + r, m)
    tl.store(inverse + r, scale)
    factor = tl.load(gain + r) * scale
    for first in range(0, n, C):
        tl.store(out + first + i, (load(w, first + i, first + i < n) - m) * factor, mask=first + i < n)


@triton.jit
def _standardise_backward(grad, w, gain, mean, inverse, w_grad, gain_grad, n, C: tl.constexpr):
    r, i = tl.program_id(0), tl.arange(0, C)
    grad += r.to(tl.int64) * n
    w += r.to(tl.int64) * n
    w_grad += r.to(tl.int64) * n
    m, scale = tl.load(mean + r), tl.load(inverse + r)
    total, product = tl.zeros((C,), tl.float32), tl.zeros((C,), tl.float32)
    for first in range(0, n, C):
        g = load(grad, first + i, first + i < n)
        total += g
        product = tl.fma(g, load(w, first + i, first + i < n) - m, product)
    projection = scale * tl.sum(product, 0)
    shift, a = tl.sum(total, 0) / n, tl.load(gain + r) * scale
    b = a * scale * projection
    tl.store(gain_grad + r, projection)
    for first in range(0, n, C):
        g, v = load(grad, first + i, first + i < n), load(w, first + i, first + i < n)
        tl.store(w_grad + first + i, (g - shift) * a - (v - m) * b, mask=first + i < n)


def standardise(rows: Tensor, gain: Tensor, epsilon: float) -> tuple[Tensor, Tensor, Tensor]:
    rows = rows.detach().contiguous()
    outputs, fan_in = rows.shape
    out = empty(rows.shape, rows.dtype, rows)
    mean, inverse = (empty((outputs,), torch.float32, rows) for _ in range(2))
    factor = check_per_channel("gain", gain, outputs)
    run(_standardise, (outputs,), rows, factor, out, mean, inverse, fan_in, epsilon, C=_WIDTH)
    return out, mean, inverse


def standardise_backward(
    grad: Tensor, rows: Tensor, gain: Tensor, mean: Tensor, inverse: Tensor
) -> tuple[Tensor, Tensor]:
    grad, rows = grad.detach().contiguous(), rows.detach().contiguous()
    if grad.shape != rows.shape:
        raise ValueError(f"gradient: expected the shape of the rows {tuple(rows.shape)}, got {tuple(grad.shape)}")
    outputs, fan_in = rows.shape
    factors = [
        check_per_channel(name, x, outputs) for name, x in (("gain", gain), ("mean", mean), ("inverse", inverse))
    ]
    rows_grad, gain_grad = empty(rows.shape, rows.dtype, rows), empty((outputs,), torch.float32, rows)
    run(_standardise_backward, (outputs,), grad, rows, *factors, rows_grad, gain_grad, fan_in, C=_WIDTH)
    return rows_grad, gain_grad
