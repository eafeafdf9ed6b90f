"""Lets the engines compute the linear and convolutional layers of a module with its own forward method.

Such a module calls a layer in each time step, and a call of the engines costs more than so small a product. So only the
precisions that are chosen for their rounding do this. In the others, torch computes the layers without rounding.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import Any

import torch
import torch.nn.functional as F
from torch import Tensor
from torch.overrides import TorchFunctionMode

from neuro_engine.engines.forward import LayerSpec
from neuro_engine.engines.function import run_synapse
from neuro_engine.meter.functions import bind_arguments
from neuro_engine.neuron import LIF
from neuro_engine.padded_synapse import conv_synapse, margins_of
from neuro_engine.precision import BF16, FP16_STOCHASTIC, Precision
from neuro_engine.synapse import ConvTransposeSynapse, LinearSynapse, Synapse

_ARGUMENTS = {
    F.linear: "input weight bias",
    F.conv1d: "input weight bias stride padding dilation groups",
    F.conv2d: "input weight bias stride padding dilation groups",
    F.conv_transpose2d: "input weight bias stride padding output_padding groups dilation",
}


def round_products(precision: Precision) -> AbstractContextManager[object]:
    """Context manager: products with gradients are rounded, if that is what the precision is for."""
    return _OnEngines(precision) if precision in (FP16_STOCHASTIC, BF16) else nullcontext()


class _OnEngines(TorchFunctionMode):
    """Each call is a batch of one time step. Torch computes the convolutions that the engines do not have."""

    def __init__(self, precision: Precision) -> None:
        super().__init__()
        self._precision = precision

    def __torch_function__(self, func: Callable[..., Any], types: Any, args: Any = (), kwargs: Any = None) -> Any:
        if func in _ARGUMENTS and torch.is_grad_enabled():  # the engines' own products have no gradients
            given = bind_arguments(_ARGUMENTS[func], args, kwargs or {})
            if (synapse := _find_synapse(func, given)) is not None:
                return self._run(synapse, given["input"], given["weight"], given.get("bias"))
        return func(*args, **(kwargs or {}))

    def _run(self, synapse: Synapse, x: Tensor, weight: Tensor, bias: Tensor | None) -> Tensor:
        axes = weight.dim() - 1
        spec = LayerSpec("", synapse, LIF(), None, precision=self._precision)
        batch = x.reshape(1, -1, *x.shape[-axes:])
        if axes == 2:  # a sequence is a map of one row
            current = run_synapse(batch.unsqueeze(3), weight.unsqueeze(2), bias, spec).squeeze(3)
        else:
            current = run_synapse(batch, weight, bias, spec)
        # A copy, because the module may change it in place, or take views of it
        return current.reshape(*x.shape[:-axes], *current.shape[2:]).clone(memory_format=torch.contiguous_format)


def _find_synapse(func: Callable[..., Any], given: dict[str, Any]) -> Synapse | None:
    weight, groups = given["weight"], given.get("groups", 1)
    if weight.dim() < 2 or not given["input"].numel():
        return None
    if func is F.linear:
        return LinearSynapse()
    stride, dilation = (_read_sides(given.get(name, 1)) for name in ("stride", "dilation"))
    if stride[0] != stride[1] or dilation[0] != dilation[1]:
        return None
    padding = given.get("padding", 0)
    if func is F.conv_transpose2d:
        padding, extra = _read_sides(padding), _read_sides(given.get("output_padding", 0))
        is_square = all(a == b for a, b in (padding, extra, weight.shape[2:])) and dilation[0] == 1
        return ConvTransposeSynapse(stride[0], padding[0], extra[0], groups) if is_square else None
    if not isinstance(padding, str):
        padding = _read_sides(padding) if func is F.conv2d else (0, _read_sides(padding)[0])
    kernel = (weight.shape[2] if func is F.conv2d else 1, weight.shape[-1])
    return conv_synapse(stride[0], margins_of(padding, kernel, stride[0], dilation[0]), groups, dilation[0])


def _read_sides(value: Any) -> tuple[int, int]:
    return (value[0], value[-1]) if isinstance(value, tuple | list) else (value, value)
