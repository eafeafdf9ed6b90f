"""Rounds the values that the engines store."""

from __future__ import annotations

from collections.abc import Sequence

import torch
from torch import Tensor

from neuro_engine.engines.deferred import DeferredReads
from neuro_engine.kernels import buffers, native
from neuro_engine.kernels.choice import kernels_of
from neuro_engine.precision import Precision

_HIDDEN_BITS = 13  # binary32 has this many more bits of mantissa than binary16
_SEEDS = 2**31 - 1
_MIN_ROUNDED = 1 << 15
"""Torch rounds fewer values sooner than a kernel is called."""


def to_storage(x: Tensor, precision: Precision) -> Tensor:
    """Convert a tensor to the type in which it is stored. float64 is not changed.

    Args:
        x: any shape.
        precision: the number format.

    Returns:
        A tensor of the same shape, of type `precision.storage`.
    """
    if x.dtype in (torch.float64, precision.storage):
        return x
    if precision.stochastic:
        return _round_stochastically(x.to(torch.float32)).to(precision.storage)
    return x.to(precision.storage)


def round_steps(x: Tensor, dtype: torch.dtype) -> Tensor:
    """Values (T, B, C, ...) rounded to the nearest of a type, without a gradient.

    Large ones go into memory that is reused. If they have the batch first there, the same copy puts the steps first.
    """
    if x.dtype != torch.float32 or x.dim() < 3 or x.numel() < _MIN_ROUNDED or kernels_of(x) is not native:
        return x.to(dtype)
    is_batch_first = x.transpose(0, 1).is_contiguous() and not x.is_contiguous()
    if is_batch_first and dtype == torch.float16:
        return native.round_sequences(x.transpose(0, 1))
    if is_batch_first:
        return buffers.empty_strided((x.numel(),), (1,), dtype).view(x.shape).copy_(x.detach())
    if dtype == torch.float16 and x.movedim(2, -1).is_contiguous():
        return native.to_half(x.movedim(2, -1))[0].movedim(-1, 2)
    return x.to(dtype)


def round_weights(weight: Tensor, precision: Precision, deferred: DeferredReads | None = None) -> Tensor:
    """Convert weights to the type in which they are stored. float64 is not changed.

    Args:
        weight: any shape.
        precision: the number format.
        deferred: where the check of weights on a GPU waits; None: it is done at once.

    Returns:
        A tensor of the same shape. It is `weight` itself if nothing is rounded.

    Raises:
        ValueError: if a weight is not finite or too large for the format. Without this error, neurons would silently
            stop firing.
    """
    to_half = weight.dtype == torch.float32 and precision.storage == torch.float16 and not precision.stochastic
    if to_half and kernels_of(weight) is native:
        rounded, finite = native.to_half(weight)
    else:
        weight = weight.detach()
        if to_half and weight.dim() == 4 and not weight.is_cpu:  # cuDNN would reorder them for FP, and again for BP
            rounded = weight.to(torch.float16, memory_format=torch.channels_last)
        else:
            rounded = to_storage(weight, precision)
        total = rounded.sum(dtype=torch.promote_types(rounded.dtype, torch.float32))
        if deferred is not None and not total.is_cpu:
            deferred.require_finite(total, _describe_infinite_weights(weight.shape, precision))
            return rounded
        finite = bool(total.isfinite())
    if not finite:
        raise ValueError(_describe_infinite_weights(weight.shape, precision))
    return rounded


def _describe_infinite_weights(shape: Sequence[int], precision: Precision) -> str:
    return (
        f"weights {tuple(shape)} contain NaN or infinity in {precision.name}; lower the learning rate, or use fp32 "
        "if weights are very large"
    )


def _round_stochastically(x: Tensor) -> Tensor:
    """Round float32 to binary16, up or down, with the probability of the remainder. Uses torch's random generator."""
    seed = int(torch.randint(1, _SEEDS, ()))
    if kernels_of(x) is native:
        return native.round_half(x, seed)
    generator = torch.Generator().manual_seed(seed)
    noise = torch.randint(0, 1 << _HIDDEN_BITS, x.shape, dtype=torch.int32, generator=generator)
    bits = (x.contiguous().view(torch.int32) + noise.to(x.device)) & -(1 << _HIDDEN_BITS)
    return bits.view(torch.float32)


def widen(x: Tensor) -> Tensor:
    """Convert stored values to the type in which they are computed: at least float32."""
    return x if x.dtype in (torch.float32, torch.float64) else x.to(torch.float32)
