"""A transformer's linear layer on signed spike counts. See csrc/tokens.c."""

from __future__ import annotations

import ctypes

import numpy as np
import torch
from torch import Tensor

from neuro_engine.kernels import buffers
from neuro_engine.kernels.native.binding import address, call, flat_pointer, kernel
from neuro_engine.kernels.native.checks import check_per_channel

MAX_COUNT = 63
"""The most spikes of either sign. Each token's largest input has so many."""
MIN_PEAK = 2.0**-30
_SIZE_STEP = 64
_MAX_INPUTS = 1 << 16  # their sums fit 32 bits
_LINE, _SPARE_TOKENS = 16, 8  # as in csrc/tokens.c


class TokenWeights:
    """The constants of a layer. It rounds `(x - centre) * gain` to spike counts, in a unit for each token.

    Args:
        whole: the weights (O, C) in int8. Both sizes are multiples of 64.
        centre: (C,) in float32, like the other vectors.
        gain: (C,).
        scale: (O,) what a weight of 1 stands for.
        bias: (O,).

    Raises:
        ValueError: if an argument has another type or shape.
    """

    def __init__(self, whole: Tensor, centre: Tensor, gain: Tensor, scale: Tensor, bias: Tensor) -> None:
        flat_pointer("weights", whole, torch.int8)
        if whole.dim() != 2 or any(size % _SIZE_STEP or not 0 < size <= _MAX_INPUTS for size in whole.shape):
            raise ValueError(f"weights: expected (O, C) in multiples of {_SIZE_STEP}, got {tuple(whole.shape)}")
        self.outputs, self.inputs = whole.shape
        self.centre = _check_vector("centre", centre, self.inputs)
        self.gain = _check_vector("gain", gain, self.inputs)
        self.scale = _check_vector("scale", scale, self.outputs)
        self.bias = _check_vector("bias", bias, self.outputs)
        self._words = whole.view(torch.int32).unflatten(0, (-1, _LINE)).mT.contiguous()
        self._row_sums = torch.from_numpy(whole.numpy().sum(1, dtype=np.int32))

    def __deepcopy__(self, memo: object) -> TokenWeights:
        return self

    def unpack(self) -> Tensor:
        """The weights (O, C) in int8."""
        words: Tensor = self._words.mT.contiguous()
        return words.flatten(0, 1).view(torch.int8)

    def multiply(self, x: Tensor, *, dot: bool) -> tuple[Tensor, int]:
        """The currents (N, O) of tokens (N, C), and the number of counts that are not 0.

        With `dot`, it uses VNNI or NEON's dot product if the processor has it.
        """
        if x.shape[1:] != (self.inputs,):
            raise ValueError(f"tokens: expected (N, {self.inputs}), got {tuple(x.shape)}")
        tensors = self._words, self._row_sums, self.centre, self.gain, self.scale, self.bias
        fields = np.array([self.inputs, self.outputs, *(tensor.data_ptr() for tensor in tensors)], np.uintp)
        counts = buffers.empty((len(x) + _SPARE_TOKENS, self.inputs), torch.uint8)
        units = buffers.empty((len(x),), torch.float32)
        currents = buffers.empty((len(x), self.outputs), torch.float32)
        events = ctypes.c_int64()
        call(
            kernel("multiply_tokens"), fields.ctypes, flat_pointer("tokens", x, torch.float32), len(x),
            address(counts), address(units), address(currents), ctypes.byref(events), dot,
            tasks=self.outputs // _SIZE_STEP,
        )  # fmt: skip
        return currents, events.value


def _check_vector(name: str, vector: Tensor, size: int) -> Tensor:
    flat_pointer(name, vector, torch.float32)
    check_per_channel(name, vector, size)
    return vector
