"""Max-pooling and flattening between layers. The host computes them, and the trace does not count them."""

from __future__ import annotations

from typing import Any

import torch
import torch.nn.functional as F
from torch import Tensor
from torch.autograd.function import once_differentiable

from neuro_engine.engines.no_compile import exclude_from_compile
from neuro_engine.kernels import native
from neuro_engine.kernels.choice import is_exporting, kernels_of

_MIN_FLATTENED = 1 << 15
"""Torch flattens fewer values sooner than a kernel is called."""


class _MaxPool(torch.autograd.Function):
    @staticmethod
    def forward(ctx: Any, x: Tensor, kernel_size: int) -> Tensor:
        ctx.kernels = kernels_of(x)
        out: Tensor
        maps = x.flatten(0, -4)
        out, winner = ctx.kernels.pool_forward(maps, kernel_size)
        ctx.save_for_backward(winner)
        ctx.shapes, ctx.kernel_size = (x.shape, maps.shape), kernel_size
        return out.view(*x.shape[:-2], *out.shape[2:]).detach()  # autograd forbids changing a view in place

    @staticmethod
    @once_differentiable
    @exclude_from_compile
    def backward(ctx: Any, grad: Tensor) -> tuple[Tensor, None]:
        (winner,) = ctx.saved_tensors
        shape, folded_shape = ctx.shapes
        return ctx.kernels.pool_backward(grad.flatten(0, -4), winner, folded_shape, ctx.kernel_size).view(shape), None


class _Flatten(torch.autograd.Function):
    @staticmethod
    def forward(ctx: Any, x: Tensor) -> Tensor:
        ctx.shape = x.shape
        return native.flatten_maps(x).detach()  # as in `_MaxPool`

    @staticmethod
    def backward(ctx: Any, grad: Tensor) -> Tensor:
        return grad.reshape(ctx.shape)


@exclude_from_compile
def max_pool(x: Tensor, kernel_size: int) -> Tensor:
    """Maximum over square windows of maps (..., C, H, W), differentiably. Of equal values the first one is chosen.

    Args:
        x: the maps, of any float type.
        kernel_size: side of a window, and distance to the next window.

    Returns:
        (..., C, H // kernel_size, W // kernel_size).
    """
    narrow = kernel_size <= native.WIDEST_POOL
    if is_exporting() or kernels_of(x) is None or not narrow or x.dtype not in (torch.float32, torch.float16):
        maps = F.max_pool2d(x.flatten(0, -4), kernel_size)
        return maps.view(*x.shape[:-3], *maps.shape[1:])
    pooled: Tensor = _MaxPool.apply(x, kernel_size)  # type: ignore[no-untyped-call]
    return pooled


@exclude_from_compile
def flatten_features(x: Tensor) -> Tensor:
    """Put the features of (T, B, ...) on one axis, differentiably."""
    is_large = not is_exporting() and x.dim() > 3 and x.numel() >= _MIN_FLATTENED and not x.is_contiguous()
    if (
        is_large
        and x.dtype in (torch.float32, torch.float16)
        and kernels_of(x) is native
        and x.movedim(2, -1).is_contiguous()
    ):
        flat: Tensor = _Flatten.apply(x)  # type: ignore[no-untyped-call]
        return flat
    return x.flatten(2)
