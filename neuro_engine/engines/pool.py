"""Max-pooling between layers; for spikes it is an OR. The host computes it, and the trace does not count it."""

from __future__ import annotations

from typing import Any

import torch
import torch.nn.functional as F
from torch import Tensor
from torch.autograd.function import once_differentiable

from neuro_engine.engines.no_compile import exclude_from_compile
from neuro_engine.kernels import native
from neuro_engine.kernels.choice import is_exporting, kernels_of


class _MaxPool(torch.autograd.Function):
    @staticmethod
    def forward(ctx: Any, x: Tensor, kernel_size: int) -> Tensor:
        ctx.kernels = kernels_of(x)
        out: Tensor
        out, winner = ctx.kernels.pool_forward(x, kernel_size)
        ctx.save_for_backward(winner)
        ctx.shape, ctx.kernel_size = x.shape, kernel_size
        return out

    @staticmethod
    @once_differentiable
    @exclude_from_compile
    def backward(ctx: Any, grad: Tensor) -> tuple[Tensor, None]:
        (winner,) = ctx.saved_tensors
        return ctx.kernels.pool_backward(grad, winner, ctx.shape, ctx.kernel_size), None


@exclude_from_compile
def max_pool(x: Tensor, kernel_size: int) -> Tensor:
    """Maximum over square windows of maps (N, C, H, W), differentiably. Of equal values the first one is chosen.

    Args:
        x: the maps, of any float type.
        kernel_size: side of a window, and distance to the next window.

    Returns:
        (N, C, H // kernel_size, W // kernel_size).
    """
    narrow = kernel_size <= native.WIDEST_POOL
    if is_exporting() or kernels_of(x) is None or not narrow or x.dtype not in (torch.float32, torch.float16):
        return F.max_pool2d(x, kernel_size)
    pooled: Tensor = _MaxPool.apply(x, kernel_size)  # type: ignore[no-untyped-call]
    return pooled
