"""Norms: normalisation of a layer's weights, of its current, or none.

| name | weights W', bias b' | current |
|---|---|---|
| "weight" | (W - mean) / norm over the fan-in, times `gain`; `bias` | W' x + b' |
| "batch" | W; none | gamma (I - mean) / std + beta over T, B, H, W; I = W x |
| "threshold" | W; none | as "batch", the quotient times alpha threshold |
| "affine" | W times `scale`; `shift` | W' x + b' |
| "none" | W; `bias` | W' x + b' |
"""

from __future__ import annotations

import math
from collections.abc import Callable
from types import ModuleType
from typing import Any, ClassVar, Literal

import torch
import torch.nn.functional as F
from torch import Tensor, nn
from torch.autograd.function import once_differentiable

from neuro_engine.built_in import mark_engine_module
from neuro_engine.engines import exporting
from neuro_engine.engines.forward import LayerSpec
from neuro_engine.engines.function import run_neuron, run_synapse
from neuro_engine.engines.no_compile import exclude_from_compile
from neuro_engine.engines.normalised import can_run, run_normalised_layer
from neuro_engine.engines.storage import widen
from neuro_engine.kernels import native, reference
from neuro_engine.kernels.choice import is_exporting, kernels_of
from neuro_engine.neuron import LIF

_WEIGHT_STD = 0.05
"""Standard deviation of new standardised weights. Their scale has no effect on the forward pass, but the effective
learning rate is lr / norm^2. With N(0, 1) learning is therefore much slower than with N(0, 0.05)."""
EPSILON = 1e-5


class _Standardise(torch.autograd.Function):
    """y = gain (w - m) r with r = (|w - m|^2 + eps)^-1/2, row by row.

    With u = (w - m) r and p = G . u: dL/dgain = p and dL/dw = gain r (G - mean G - p u).
    """

    @staticmethod
    def forward(ctx: Any, weight: Tensor, gain: Tensor) -> Tensor:
        y: Tensor
        y, mean, r = _standardising_kernels(weight).standardise(weight, gain, EPSILON)
        ctx.save_for_backward(weight, gain, mean, r)
        return y

    @staticmethod
    @once_differentiable
    @exclude_from_compile
    def backward(ctx: Any, grad: Tensor) -> tuple[Tensor, Tensor]:
        weight, gain, mean, r = ctx.saved_tensors
        result: tuple[Tensor, Tensor] = _standardising_kernels(weight).standardise_backward(grad, weight, gain, mean, r)
        return result


def _standardising_kernels(weight: Tensor) -> ModuleType:
    """The kernels that standardise these weights."""
    return (kernels_of(weight) or reference) if weight.dtype == torch.float32 else reference


def standardise(weight: Tensor, gain: Tensor) -> Tensor:
    """Give the weights mean 0 and norm 1 over the fan-in, times `gain`.

    This is the weight standardisation of Qiao et al. 2019, scaled by the fan-in as in Brock et al. 2021.

    Args:
        weight: (O, ...), at least two-dimensional.
        gain: (O,).

    Returns:
        (O, ...).
    """
    if is_exporting():
        return exporting.standardise(weight.flatten(1), gain, EPSILON).view(weight.shape)
    is_native = _standardising_kernels(weight) is native  # they take any shape
    rows: Tensor = _Standardise.apply((weight if is_native else weight.flatten(1)).contiguous(), gain)  # type: ignore[no-untyped-call]
    return rows if is_native else rows.view(weight.shape)


@mark_engine_module
class Norm(nn.Module):
    """Plain weights and a bias, and the base class of the other norms. Norms get the weights as rows (O, fan-in).

    Attributes:
        has_gain: True if the layer has a `gain` for each output channel.
        has_bias: True if the layer has a `bias` for each output channel.
        on_current: True if the norm changes the current (`forward`), not the weights.
    """

    has_gain: ClassVar[bool] = False
    has_bias: ClassVar[bool] = True
    on_current: ClassVar[bool] = False

    def fresh(self, weight_shape: tuple[int, ...], fan_in: int) -> Tensor:
        """Initial random weights: uniform within 1 / sqrt(fan_in), as in torch's layers."""
        bound = 1.0 / math.sqrt(fan_in)
        return torch.empty(weight_shape).uniform_(-bound, bound)

    def synapse(self, rows: Tensor, gain: Tensor | None, bias: Tensor | None) -> tuple[Tensor, Tensor | None]:
        """The weights (O, fan-in) and the bias (O,) that the synapse uses."""
        return rows, bias

    def forward(self, current: Tensor) -> Tensor:
        """The current (T, B, O, ...) that the neurons receive."""
        return current

    def fire(self, x: Tensor, weight: Tensor, spec: LayerSpec, leak: Tensor | None) -> Tensor:
        """Run the whole layer on the input (T, B, ...) and return its spikes, for norms that change the current."""
        return run_neuron(self(run_synapse(x, weight, None, spec)), spec, leak)


@mark_engine_module
class WeightNorm(Norm):
    """Weight standardisation with a learned gain, see `standardise`."""

    has_gain = True

    def fresh(self, weight_shape: tuple[int, ...], fan_in: int) -> Tensor:
        """Initial random weights, normally distributed. Their scale only affects the learning rate."""
        return torch.randn(weight_shape) * _WEIGHT_STD

    def synapse(self, rows: Tensor, gain: Tensor | None, bias: Tensor | None) -> tuple[Tensor, Tensor | None]:
        assert gain is not None
        return standardise(rows, gain), bias


@mark_engine_module
class FrozenAffine(Norm):
    """A fixed scale and shift for each output channel: a batch norm that was folded for deployment.

    `state_dict`: the buffers `scale` and `shift`.

    Args:
        channels: output channels O.
    """

    has_bias = False
    scale: Tensor
    shift: Tensor

    def __init__(self, channels: int) -> None:
        super().__init__()
        self.register_buffer("scale", torch.ones(channels))
        self.register_buffer("shift", torch.zeros(channels))

    def synapse(self, rows: Tensor, gain: Tensor | None, bias: Tensor | None) -> tuple[Tensor, Tensor | None]:
        return rows * self.scale.unsqueeze(1), self.shift


def require_batch(values: int, current: Tensor) -> None:
    """Raise a ValueError if a channel has too few `values` for a variance."""
    if values < 2:
        raise ValueError(
            f"a batch norm needs more than one value per channel in training, got {tuple(current.shape)}: use a "
            f"larger batch"
        )


@mark_engine_module
class BatchNorm(Norm):
    """Batch norm of the current over time, batch and positions (Ioffe and Szegedy 2015).

    `state_dict`: `weight` (gamma), `bias` (beta), and the buffers `running_mean` and `running_var`.

    Args:
        channels: output channels O.
        factor: factor on the normalised current, before gamma. The threshold-dependent batch norm (Zheng et al. 2021)
            uses alpha times the threshold. alpha is 1, or 1 / sqrt(n) if n branches are added.
        momentum: weight of one batch in the running statistics.
        precise: copy a current that has its channels last, for a more accurate variance. It changes the last bits.
            With a learned leak, the kernels then spare that copy, and store the current as they do with a fixed one.
    """

    has_bias, on_current = False, True
    running_mean: Tensor
    running_var: Tensor

    def __init__(self, channels: int, factor: float = 1.0, momentum: float = 0.1, *, precise: bool = False) -> None:
        super().__init__()
        self.factor, self.momentum = factor, momentum
        self._is_precise = precise
        self.weight = nn.Parameter(torch.ones(channels))
        self.bias = nn.Parameter(torch.zeros(channels))
        self.register_buffer("running_mean", torch.zeros(channels))
        self.register_buffer("running_var", torch.ones(channels))

    def forward(self, current: Tensor) -> Tensor:
        """Normalise the current: with the statistics of the batch in training, with the running ones otherwise."""
        steps = current.shape[0]
        constant = steps > 1 and current.stride(0) == 0  # the same at all steps, so one step has all the statistics
        folded = (current[:1] if constant else current).flatten(0, 1)
        if self.training:
            require_batch(folded[:, 0].numel(), current)
        if self._is_precise and self.training and folded.is_cpu:
            folded = folded.contiguous()  # with channels last, torch's variance is wrong by up to 0.4 %
        running = self.running_mean, self.running_var
        mean, variance, weight, bias = (x.to(folded.dtype) for x in (*running, self.weight, self.bias))
        normal = F.batch_norm(folded, mean, variance, weight * self.factor, bias, self.training, self.momentum, EPSILON)
        if self.training and mean is not self.running_mean:  # half precision: only the copies were updated
            for buffer, updated in zip(running, (mean, variance), strict=True):
                buffer.copy_(updated)
        return normal.view(-1, *current.shape[1:]).expand(current.shape)

    def can_fuse(
        self, x: Tensor, weight: Tensor, spec: LayerSpec, leak: Tensor | None, *, with_skip: bool = False
    ) -> bool:
        """True if the kernels can train the layer in one pass."""
        return (leak is None or self._is_precise) and can_run(x, weight, spec, leak, with_skip=with_skip)

    def fire(
        self, x: Tensor, weight: Tensor, spec: LayerSpec, leak: Tensor | None, skip: Tensor | None = None
    ) -> Tensor:
        """See `Norm.fire`. `skip` is added after the norm. In training it runs in one pass if the kernels can."""
        if not self.training or not self.can_fuse(x, weight, spec, leak, with_skip=skip is not None):
            current = self(run_synapse(x, weight, None, spec))
            return run_neuron(current if skip is None else current + skip, spec, leak)
        gamma = widen(self.weight) * self.factor
        spikes, mean, variance = run_normalised_layer(x, weight, gamma, self.bias, EPSILON, spec, skip, leak=leak)
        values = spikes[0, :, 0].numel() * (1 if x.stride(0) == 0 else x.shape[0])
        require_batch(values, spikes)
        with torch.no_grad():
            unbiased = variance * (values / (values - 1))
            for running, now in ((self.running_mean, mean), (self.running_var, unbiased)):
                running.lerp_(now.to(running.dtype), self.momentum)
        return spikes

    @torch.no_grad()
    def frozen(self) -> FrozenAffine:
        """The fixed scale and shift that this norm applies in evaluation."""
        affine = FrozenAffine(len(self.weight)).to(self.weight)
        affine.scale.copy_(self.weight * self.factor * torch.rsqrt(self.running_var + EPSILON))
        affine.shift.copy_(self.bias - self.running_mean * affine.scale)
        return affine


NormName = Literal["weight", "batch", "threshold", "affine", "none"]
NormFactory = Callable[[int, LIF], Norm]
"""A function that makes a layer's norm from the number of output channels and the neuron's parameters."""

_NORMS: dict[str, NormFactory] = {
    "weight": lambda channels, neuron: WeightNorm(),
    "batch": lambda channels, neuron: BatchNorm(channels),
    "threshold": lambda channels, neuron: BatchNorm(channels, neuron.threshold),
    "affine": lambda channels, neuron: FrozenAffine(channels),
    "none": lambda channels, neuron: Norm(),
}


def make_norm(norm: NormName | NormFactory, channels: int, neuron: LIF) -> Norm:
    """Make the norm of a layer.

    Args:
        norm: its name, or a function that makes it.
        channels: output channels of the layer.
        neuron: the parameters of the layer's neuron.

    Raises:
        ValueError: if there is no norm of that name.
    """
    if not isinstance(norm, str):
        return norm(channels, neuron)
    if norm not in _NORMS:
        raise ValueError(f"unknown norm {norm!r}; use one of {sorted(_NORMS)}")
    return _NORMS[norm](channels, neuron)
