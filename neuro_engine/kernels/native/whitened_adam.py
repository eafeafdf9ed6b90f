"""Adam in whitened coordinates, as one call for several convolutions."""

from __future__ import annotations

import ctypes
import math
from collections.abc import Sequence
from typing import NamedTuple

import torch
from torch import Tensor

from neuro_engine.kernels.native.binding import call, flat_pointer, kernel
from neuro_engine.kernels.native.weights import UNIT, outputs_last_pointer

_MAX_INPUTS = 1 << 15  # their square is an offset of 32 bits


class ConvUpdate(NamedTuple):
    """A convolution's step. All tensors are float32.

    Attributes:
        weight: (O, I, K, K) after `put_outputs_last`.
        bias: (O,).
        weight_grad: like the weights.
        bias_grad: like the bias.
        moments: Adam's two of the weights, in an order of the kernel's own; then those of the bias.
        to_bias: (O,) the bias that has the effect of a weight of 1 with an input of 1.
        mean: (I,) of the input.
        axes: (R, I). Without `corrections`, they are the whitening itself.
        corrections: (I, R). The whitening is the identity plus their product with the axes.
        rates: the learning rates of weights and bias.
        step: the number of this step, from 1.
    """

    weight: Tensor
    bias: Tensor
    weight_grad: Tensor
    bias_grad: Tensor
    moments: Sequence[Tensor]
    to_bias: Tensor
    mean: Tensor
    axes: Tensor
    corrections: Tensor | None
    rates: tuple[float, float]
    step: int


class _ConvStruct(ctypes.Structure):
    """See `conv` in csrc/whitened_adam.c."""

    _fields_ = (("sizes", ctypes.c_int64 * 4), ("tensors", ctypes.c_void_p * 12), ("factors", ctypes.c_float * 5))


def can_update(weight: Tensor) -> bool:
    """Whether the kernel takes weights of this shape and type."""
    fits = weight.dim() == 4 and len(weight) % UNIT == 0 and weight.shape[1] <= _MAX_INPUTS
    return fits and weight.dtype == torch.float32


def update_convs(updates: Sequence[ConvUpdate], betas: tuple[float, float], epsilon: float) -> None:
    """Change weights, biases and moments in place."""
    structs = (_ConvStruct * len(updates))(*[_describe(update, betas, epsilon) for update in updates])
    call(kernel("whitened_adam"), structs, len(updates), tasks=sum(struct.sizes[0] for struct in structs))
    torch.autograd.graph.increment_version([x for update in updates for x in (update.weight, update.bias)])


def _describe(update: ConvUpdate, betas: tuple[float, float], epsilon: float) -> _ConvStruct:
    shape = update.weight.shape
    if not can_update(update.weight):
        raise ValueError(f"weights: expected a convolution to a multiple of {UNIT} outputs, got {tuple(shape)}")
    outputs, inputs = shape[:2]
    rank = inputs if update.corrections is None else min(inputs, len(update.axes))
    sizes = shape.numel(), shape.numel(), outputs, outputs
    tensors = (
        outputs_last_pointer("weights", update.weight, shape),
        _point("bias", update.bias, outputs),
        outputs_last_pointer("gradient", update.weight_grad, shape),
        _point("gradient of the bias", update.bias_grad, outputs),
        *[_point("moments", x, size) for x, size in zip(update.moments, sizes, strict=True)],
        _point("to_bias", update.to_bias, outputs),
        _point("mean", update.mean, inputs),
        _point("axes", update.axes, rank * inputs),
        None if update.corrections is None else _point("corrections", update.corrections, rank * inputs),
    )
    # Adam's correction of its moments, which begin at 0
    root = math.sqrt(1 - betas[1] ** update.step)
    rates = [rate * root / (1 - betas[0] ** update.step) for rate in update.rates]
    return _ConvStruct((shape[2] * shape[3], inputs, outputs, rank), tensors, (*rates, *betas, epsilon * root))


def _point(name: str, x: Tensor, size: int) -> ctypes.c_void_p:
    if x.numel() != size:
        raise ValueError(f"{name}: expected {size} values, got the shape {tuple(x.shape)}")
    return flat_pointer(name, x, torch.float32)
