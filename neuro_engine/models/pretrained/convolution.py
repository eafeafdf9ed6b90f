"""The convolutions of a converted backbone, and how their weights are held."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple, Self

import numpy as np
import torch
from torch import Tensor, nn

from neuro_engine.built_in import mark_engine_module
from neuro_engine.kernels.integer_check import choose_instructions
from neuro_engine.kernels.native.integer import IntegerWeights
from neuro_engine.layers import Norm, SpikingConv2d
from neuro_engine.layers.base import check_input
from neuro_engine.models.pretrained.layout import ConvLayout
from neuro_engine.spike_units import rounding_neuron
from neuro_engine.surrogate import rectangle

_HALF = torch.finfo(torch.float16)


class ConvertedWeights(NamedTuple):
    """The weights of each convolution by its name, and all tensors with a value for each channel by their key."""

    convs: Mapping[str, IntegerWeights | Tensor]
    vectors: Mapping[str, Tensor]


def hold_weights(whole: Tensor, scale: Tensor, input_limit: int) -> IntegerWeights | Tensor:
    """Stored weights for the integer kernel; in float16 if there is none, or if it would not give the engines' sums."""
    if (instructions := choose_instructions()) and _is_exact_in_half(whole, scale):
        with contextlib.suppress(ValueError):  # a sum could overflow
            return IntegerWeights(whole, scale, input_limit, instructions == "dot")
    return whole.float().mul_(scale.view(-1, 1, 1, 1)).half()


def _is_exact_in_half(whole: Tensor, scale: Tensor) -> bool:
    """Whether each row is multiples of a power of two, few enough for float16. The conversion makes such rows."""
    rows = whole.flatten(1).numpy()
    largest = (
        torch.from_numpy(np.maximum(rows.max(1).astype(np.float64), -rows.min(1).astype(np.float64))) * scale.abs()
    )
    step = torch.exp2((largest * _HALF.eps / 2).log2().ceil()).clamp_min(_HALF.smallest_normal * _HALF.eps)
    return bool(((largest <= _HALF.max) & ((scale % step == 0) | (largest == 0))).all())


@mark_engine_module
class _GivenWeights(Norm):
    """Starts a layer with the given weights, instead of random ones."""

    def __init__(self, weight: Tensor) -> None:
        super().__init__()
        self._initial = [weight]

    def fresh(self, weight_shape: tuple[int, ...], fan_in: int) -> Tensor:
        return self._initial.pop()


@mark_engine_module
class ConvertedConv2d(SpikingConv2d):
    """A convolution with converted weights in floats.

    Frozen weights stay in float16. Trainable ones are divided by about the length of their row, so that one learning
    rate suits all channels. The divisor is a power of two, which changes no result.

    Attributes:
        layout: its name in the converted file, and its shape.
        row_scale: (O, 1, 1, 1) the divisors; None if it is frozen.
        bias_unit: the current that a bias of 1 stands for. See `scale_bias`.
        observe_input: gets each input. A hook would miss those of a block's last layer, which is not called.
    """

    row_scale: Tensor | None
    bias_unit = 1.0
    _has_constant_buffers = True
    observe_input: Callable[[Tensor], None] | None = None

    def __init__(self, conv: ConvLayout, weight: Tensor, bias: Tensor, max_spikes: int, trainable: bool) -> None:
        row_scale = None
        if trainable:
            lengths = torch.linalg.vector_norm(weight.float(), dim=(1, 2, 3), keepdim=True)
            row_scale = torch.exp2(torch.frexp(lengths).exponent.float())
            weight = weight / row_scale
        super().__init__(
            conv.inputs, conv.outputs, conv.kernel, conv.stride, conv.kernel // 2,
            norm=lambda channels, neuron: _GivenWeights(weight),
            neuron=rounding_neuron(max_spikes),
            surrogate=rectangle(),
        )  # fmt: skip
        self.layout, self.bias = conv, nn.Parameter(bias.clone())
        self.register_buffer("row_scale", row_scale, persistent=False)
        self.requires_grad_(trainable)

    def synapse_weights(self) -> tuple[Tensor, Tensor | None]:
        bias = self.bias if self.bias is None or self.bias_unit == 1 else self.bias * self.bias_unit
        return self.weight if self.row_scale is None else self.weight * self.row_scale, bias

    @torch.no_grad()
    def scale_bias(self, unit: float) -> None:
        """Hold the bias in units of a power of two. In spikes, it can outgrow the limit for values in an update."""
        assert self.bias is not None
        self.bias.mul_(self.bias_unit / unit)
        self.bias_unit = unit

    def _find_weights(self, x: Tensor) -> tuple[Any, Tensor | None]:
        if self.observe_input:
            self.observe_input(x)
        return super()._find_weights(x)

    def calibrated(self) -> None:
        """`calibrate` must not change converted weights."""


@mark_engine_module
class IntegerConv2d(ConvertedConv2d):
    """A frozen convolution that holds only integers. `weight` and `state_dict` give a copy of them in float16.

    Called alone, it runs on the float engines. It keeps floats instead once it is moved to another device or type, or
    gets other weights.
    """

    def __init__(self, conv: ConvLayout, integers: IntegerWeights, bias: Tensor, max_spikes: int) -> None:
        super().__init__(conv, torch.empty(0), bias, max_spikes, trainable=False)
        self._parameters["weight"], self._integers = None, integers

    @property
    def integers(self) -> IntegerWeights | None:
        """None if it keeps floats."""
        return self._integers if self._parameters["weight"] is None else None

    def __getattr__(self, name: str) -> Any:
        found = super().__getattr__(name)
        return self._integers.to_float().half() if name == "weight" and found is None else found

    def _check(self, x: Tensor) -> None:
        check_input(self.name, x, *self._features)  # the padding lets the kernel fit any map

    def _find_weights(self, x: Tensor) -> tuple[Any, Tensor | None]:
        return (self._integers.to_float(), self.bias) if self.integers else super()._find_weights(x)

    def _keep_floats(self) -> None:
        self._parameters["weight"] = nn.Parameter(self.weight, requires_grad=False)

    def _apply(self, fn: Callable[[Tensor], Tensor], recurse: bool = True) -> Self:
        changed = fn(torch.empty(0, dtype=torch.float32, device="cpu"))
        if self.integers and not (changed.is_cpu and changed.dtype == torch.float32):
            self._keep_floats()
        return super()._apply(fn, recurse)  # type: ignore[no-any-return, no-untyped-call]

    def _save_to_state_dict(self, destination: dict[str, Any], prefix: str, keep_vars: bool) -> None:
        if self.integers and not torch.jit.is_tracing():  # type: ignore[attr-defined, no-untyped-call]
            destination[f"{prefix}weight"] = self.weight
        super()._save_to_state_dict(destination, prefix, keep_vars)

    def _load_from_state_dict(self, state_dict: dict[str, Any], prefix: str, *others: Any) -> None:
        if self.integers and (given := state_dict.get(key := f"{prefix}weight")) is not None:
            if given.is_cpu and torch.equal(given, self.weight):
                del state_dict[key]  # torch passes a copy of the caller's dictionary
            else:
                self._keep_floats()
        super()._load_from_state_dict(state_dict, prefix, *others)


def build_conv(conv: ConvLayout, weights: ConvertedWeights, max_spikes: int, trainable: bool) -> SpikingConv2d:
    """The layer of a convolution. A frozen one shares the weights."""
    held, bias = weights.convs[conv.name], weights.vectors[f"{conv.name}.bias"]
    if isinstance(held, Tensor):
        return ConvertedConv2d(conv, held, bias, max_spikes, trainable)
    if trainable:
        return ConvertedConv2d(conv, held.to_float(), bias, max_spikes, trainable)
    return IntegerConv2d(conv, held, bias, max_spikes)
