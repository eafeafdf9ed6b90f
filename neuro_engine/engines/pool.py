"""Max-pooling and flattening between layers. The host computes them, and the trace does not count them."""

from __future__ import annotations

from collections.abc import Callable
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


def _detach_view(x: Tensor) -> Tensor:
    """A large buffer is a view. Autograd would forbid changing it in place."""
    return x if x._base is None else x.detach()


class _MaxPool(torch.autograd.Function):
    @staticmethod
    def forward(ctx: Any, x: Tensor, kernel_size: int) -> Tensor:
        ctx.kernels = kernels_of(x)
        out: Tensor
        out, winner = ctx.kernels.pool_forward(x, kernel_size)
        ctx.save_for_backward(winner)
        ctx.shape, ctx.kernel_size = x.shape, kernel_size
        return _detach_view(out)

    @staticmethod
    @once_differentiable
    @exclude_from_compile
    def backward(ctx: Any, grad: Tensor) -> tuple[Tensor, None]:
        (winner,) = ctx.saved_tensors
        return ctx.kernels.pool_backward(grad, winner, ctx.shape, ctx.kernel_size), None


class _Flatten(torch.autograd.Function):
    @staticmethod
    def forward(ctx: Any, x: Tensor) -> Tensor:
        ctx.shape = x.shape
        return _detach_view(native.flatten_maps(x))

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
    kernels = None if is_exporting() or not narrow or x.dtype not in (torch.float32, torch.float16) else kernels_of(x)
    pool: Callable[[Tensor, int], Tensor] = F.max_pool2d if kernels is None else _MaxPool.apply
    if kernels is native:  # they take the time steps as they are
        return pool(x, kernel_size)
    maps = pool(x.flatten(0, -4), kernel_size)
    return maps.view(*x.shape[:-3], *maps.shape[1:])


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
