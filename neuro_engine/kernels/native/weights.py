"""Kernels for weights: they round, standardise and reorder them, and sum up their gradients."""

from __future__ import annotations

import ctypes
import math
from collections.abc import Sequence

import torch
from torch import Tensor

from neuro_engine.kernels import buffers
from neuro_engine.kernels.native.binding import VALUES, call, flat_pointer, kernel, pointer
from neuro_engine.kernels.native.checks import check_per_channel

UNIT = 16
"""Rows of weights are padded to a multiple of this, as in csrc."""
BLOCK = 64
"""Output channels that the synapses do at once, as in csrc."""
_STRIP = 1 << 14  # as in csrc


def row_length(channels: int) -> int:
    """Length of a row of weights of so many channels, as the kernels pad it."""
    return -(-channels // UNIT) * UNIT


def to_half(x: Tensor) -> tuple[Tensor, bool]:
    """Round weights to binary16, to nearest, ties to even.

    Args:
        x: float32, contiguous, any shape.

    Returns:
        A tensor of the same shape, and whether all its values are finite.
    """
    x = x.contiguous()
    out = buffers.empty_strided(x.shape, x.stride(), torch.float16)
    overflow = ctypes.c_int32(0)
    call(
        kernel("to_half"), flat_pointer("weights", x, torch.float32), x.numel(),
        flat_pointer("result", out, torch.float16), ctypes.byref(overflow),
        tasks=-(-x.numel() // _STRIP),
    )  # fmt: skip
    return out, not overflow.value


def put_outputs_last(weight: Tensor) -> Tensor:
    """Weights (O, I, K, K) whose memory is (K, K, I, O), as the synapses read it. They are copied if it is not."""
    if _has_outputs_last(weight):
        return weight
    return weight.detach().permute(2, 3, 1, 0).contiguous().permute(3, 2, 0, 1)


def outputs_last_pointer(name: str, weight: Tensor, shape: Sequence[int]) -> ctypes.c_void_p:
    """`pointer` for float32 weights of this shape after `put_outputs_last`."""
    if not (weight.shape == shape and weight.is_cpu and weight.dtype == torch.float32 and _has_outputs_last(weight)):
        raise ValueError(
            f"{name}: expected float32 {tuple(shape)} with the outputs last on the CPU, got {weight.dtype} "
            f"{tuple(weight.shape)} with strides {weight.stride()} on {weight.device}"
        )
    return ctypes.c_void_p(weight.data_ptr())


def _has_outputs_last(weight: Tensor) -> bool:
    if weight.dim() != 4:
        return False
    outputs, inputs, _, columns = weight.shape
    is_usual = weight.stride() == (1, outputs, columns * inputs * outputs, inputs * outputs)  # saves making a view
    return is_usual or weight.permute(2, 3, 1, 0).is_contiguous()


def can_unscale(x: Tensor) -> bool:
    """Whether `unscale` takes this tensor."""
    return x.is_cpu and x.dtype == torch.float32 and (x.is_contiguous() or _has_outputs_last(x))


def unscale(gradients: Sequence[Tensor], factor: float) -> bool:
    """Multiply gradients by a factor, in place. Returns whether all were finite."""
    if not all(map(can_unscale, gradients)):
        raise ValueError("gradients: expected float32 without gaps, on the CPU")
    addresses = (ctypes.c_void_p * len(gradients))(*[x.data_ptr() for x in gradients])
    sizes = (ctypes.c_int64 * len(gradients))(*[x.numel() for x in gradients])
    overflow = ctypes.c_int32(0)
    call(
        kernel("unscale"), addresses, sizes, len(gradients), factor, ctypes.byref(overflow),
        tasks=sum(sizes) // (8 * _STRIP),
    )  # fmt: skip
    return not overflow.value


def standardise(rows: Tensor, gain: Tensor, epsilon: float) -> tuple[Tensor, Tensor, Tensor]:
    """Give each row mean 0 and norm 1, times `gain`.

    Args:
        rows: (O, ...) float32.
        gain: (O,) float32.
        epsilon: added to the squared norm.

    Returns:
        The rows, and the mean and the inverse norm of each (O,).
    """
    rows = _check_rows(rows)
    outputs, fan_in = rows.shape[0], math.prod(rows.shape[1:])
    factor = check_per_channel("gain", gain, outputs)
    out = buffers.empty_strided(rows.shape, rows.stride(), torch.float32)
    mean, inverse = torch.empty(outputs), torch.empty(outputs)
    call(
        kernel("standardise"), flat_pointer("weights", rows, torch.float32), pointer("gain", factor, torch.float32),
        outputs, fan_in, epsilon, flat_pointer("result", out, torch.float32),
        pointer("mean", mean, torch.float32), pointer("inverse", inverse, torch.float32), tasks=outputs,
    )  # fmt: skip
    return out, mean, inverse


def standardise_backward(
    grad: Tensor, rows: Tensor, gain: Tensor, mean: Tensor, inverse: Tensor
) -> tuple[Tensor, Tensor]:
    """Gradients of the rows (O, ...) and the gain (O,) of `standardise`, from the gradient of its result."""
    grad, rows = grad.contiguous(), _check_rows(rows)
    if grad.shape != rows.shape:
        raise ValueError(f"gradient: expected the shape of the rows {tuple(rows.shape)}, got {tuple(grad.shape)}")
    outputs, fan_in = rows.shape[0], math.prod(rows.shape[1:])
    factors = [
        check_per_channel(name, x, outputs) for name, x in (("gain", gain), ("mean", mean), ("inverse", inverse))
    ]
    rows_grad, gain_grad = buffers.empty_strided(rows.shape, rows.stride(), torch.float32), torch.empty(outputs)
    call(
        kernel("standardise_backward"), flat_pointer("gradient", grad, torch.float32),
        flat_pointer("weights", rows, torch.float32), *(pointer("factors", x, torch.float32) for x in factors),
        outputs, fan_in, flat_pointer("result", rows_grad, torch.float32),
        pointer("result", gain_grad, torch.float32), tasks=outputs,
    )  # fmt: skip
    return rows_grad, gain_grad


def arrange_weights(weight: Tensor, *, transposed: bool) -> Tensor:
    """Weights (O, I, ...) in the order in which the synapses read them.

    There is one row of outputs for each kernel position and input. With `transposed`, there is one row of inputs for
    each kernel position and output. Rows are padded, and cut into blocks of 64 channels, which are stored one after the
    other.

    Returns:
        The blocks, in the type of the weights.
    """
    weight = weight.contiguous()
    source = flat_pointer("weights", weight, *VALUES)
    a, b, taps = weight.shape[0], weight.shape[1], math.prod(weight.shape[2:])
    listed, length = (a, b) if transposed else (b, a)
    out = buffers.empty((taps * listed, row_length(length)), weight.dtype)
    call(
        kernel("arrange"), source, weight.dtype == torch.float16, a, b, taps, transposed,
        pointer("rows", out, *VALUES), tasks=-(-length // BLOCK),
    )  # fmt: skip
    return out


def sum_partial_gradients(partial: Tensor, weight_shape: Sequence[int]) -> Tensor:
    """Sum the parts of WG to the gradient of the weights (O, I, ...) float32.

    Args:
        partial: (chunks, row, taps, I), stored in blocks as `arrange_weights` does. It is overwritten.
        weight_shape: (O, I, ...).
    """
    chunks, _, taps, inputs = partial.shape
    outputs = weight_shape[0]
    out = buffers.empty((outputs, inputs * taps), torch.float32)
    call(
        kernel("collect"), pointer("parts", partial.view(-1), torch.float32), chunks, outputs,
        inputs, taps, pointer("result", out, torch.float32), tasks=-(-outputs // BLOCK),
    )  # fmt: skip
    return out.view(tuple(weight_shape))


def _check_rows(rows: Tensor) -> Tensor:
    if rows.dim() < 2 or 0 in rows.shape[1:]:
        raise ValueError(f"weights: expected rows (outputs, ...), got {tuple(rows.shape)}")
    return rows.contiguous()
