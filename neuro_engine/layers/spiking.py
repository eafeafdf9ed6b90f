"""Spiking layers, each a synapse, a norm and neurons, and the readout."""

from __future__ import annotations

import math

import torch
from torch import Tensor, nn

from neuro_engine.built_in import mark_engine_module
from neuro_engine.engines.function import run_layer, run_synapse
from neuro_engine.engines.no_compile import exclude_from_compile
from neuro_engine.engines.prepared import PreparedWeights, prepare_weights
from neuro_engine.engines.residual import run_residual
from neuro_engine.engines.storage import widen
from neuro_engine.kernels import native
from neuro_engine.kernels.choice import kernels_of
from neuro_engine.layers.base import EngineLayer, check_input, mean_over_time, read_leak
from neuro_engine.layers.norms import BatchNorm, NormFactory, NormName, WeightNorm, make_norm
from neuro_engine.layers.step_norm import BATCH_NORMS
from neuro_engine.layers.stepping import run_lif
from neuro_engine.neuron import LIF
from neuro_engine.padded_synapse import conv_synapse, margins_of
from neuro_engine.surrogate import Surrogate, triangle
from neuro_engine.synapse import ConvSynapse, ConvTransposeSynapse, LinearSynapse, Synapse
from neuro_engine.trace import batch_norm_passes


@mark_engine_module
class SpikingLayer(EngineLayer):
    """A synapse, a norm and LIF neurons. Base class of the spiking layers.

    `state_dict`: `weight`; `gain`, `bias` and `norm.*` if the norm has them; `leak_logit` and
    `threshold` if they are learned.

    Args:
        weight_shape: shape of the weights.
        out_channels: output channels O.
        synapse: the linear map.
        features: axes of the input after time and batch. A name allows any size.
        norm: name of the norm, or a function that makes it, see `neuro_engine.layers.norms`.
        neuron: the neuron's parameters; None for `LIF()`.
        surrogate: the surrogate gradient of the spike; None for a triangle.
        analog_input: True if the input is analog values, not spikes (the first layer of a network).

    Raises:
        ValueError: if the norm is "weight" and each output has only one input: the standardised weight would be 0.
    """

    gain: nn.Parameter | None
    bias: nn.Parameter | None
    leak_logit: nn.Parameter | None
    raw_leak: nn.Parameter | None
    leak_tau: nn.Parameter | None
    threshold: nn.Parameter | None

    def __init__(
        self,
        weight_shape: tuple[int, ...],
        out_channels: int,
        synapse: Synapse,
        features: tuple[int | str, ...],
        *,
        norm: NormName | NormFactory,
        neuron: LIF | None,
        surrogate: Surrogate | None,
        analog_input: bool,
    ) -> None:
        neuron = neuron or LIF()
        super().__init__(synapse, neuron, surrogate or triangle(), analog_input)
        norm_module = make_norm(norm, out_channels, neuron)
        fan_in = math.prod(weight_shape) // out_channels
        if isinstance(norm_module, WeightNorm) and fan_in == 1:
            raise ValueError('norm="weight" needs at least two inputs for each output, got one: use norm="none"')
        self._features = features
        self.weight = nn.Parameter(norm_module.fresh(weight_shape, fan_in))
        self.register_parameter("gain", nn.Parameter(torch.ones(out_channels)) if norm_module.has_gain else None)
        self.register_parameter("bias", nn.Parameter(torch.zeros(out_channels)) if norm_module.has_bias else None)
        self.norm = norm_module
        logit = torch.logit(torch.tensor(neuron.leak)) if neuron.learn_leak else None
        if logit is not None and neuron.leak_by_channel:
            logit = logit.repeat(out_channels, *[1] * (len(features) - 1))
        self.register_parameter("leak_logit", None if logit is None else nn.Parameter(logit))
        self.register_parameter("raw_leak", None)
        self.register_parameter("leak_tau", None)
        threshold = nn.Parameter(torch.tensor(float(neuron.threshold))) if neuron.learn_threshold else None
        self.register_parameter("threshold", threshold)

    @property
    def leak(self) -> Tensor | None:
        """The learned leak, between 0 and 1; None if the leak is fixed."""
        return read_leak(self.leak_logit, self.raw_leak, self.leak_tau)

    @exclude_from_compile
    def forward(self, x: Tensor) -> Tensor:
        """Run the layer on the input (T, B, ...) and return its spikes (T, B, ...).

        Raises:
            ValueError: if the input has the wrong shape.
        """
        evaluates_norm = type(self.norm) in BATCH_NORMS and not self.norm.training  # its weights can be prepared
        if not self._whole or evaluates_norm or self._needs_sequence_kernels(x):
            return run_lif(self, self._current(x), self.leak, self.threshold)
        self._check(x)
        if self.norm.on_current:
            self._count_norm(x)
            return self.norm.fire(x, self.synapse_weights()[0], self.spec, self.leak)
        return run_layer(x, *self._find_weights(x), self.spec, self.leak)

    def _needs_sequence_kernels(self, x: Tensor) -> bool:
        """True if the neurons run apart from the synapse. The kernels of a batch norm can learn a leak themselves."""
        if not (self._has_more_state and kernels_of(x) is native):
            return False
        return not (isinstance(self.norm, BatchNorm) and self.norm.can_fuse(x, self.weight, self.spec, self.leak))

    @exclude_from_compile
    def current(self, x: Tensor) -> Tensor:
        """Compute the current (T, B, ...) that the neurons receive, from the input (T, B, ...)."""
        return self._current(x)

    def _current(self, x: Tensor) -> Tensor:
        self._check(x)
        self._count_norm(x)
        return self.norm(run_synapse(x, *self._find_weights(x), self.spec))  # type: ignore[no-any-return]

    @exclude_from_compile
    def residual(self, x: Tensor, skip: Tensor | None = None) -> tuple[Tensor, Tensor]:
        """Run the layer with another current added to its own.

        Args:
            x: input (T, B, ...).
            skip: a current like that of this layer (T, B, ...), or None.

        Returns:
            The spikes, and the current that the neurons received, both (T, B, ...).
        """
        if self.norm.on_current or self.leak_logit is not None or self._has_more_state or not self._whole:
            current = self._current(x)
            current = current if skip is None else current + skip
            return run_lif(self, current, self.leak, self.threshold), current
        self._check(x)
        return run_residual(x, *self._find_weights(x), skip, self.spec)

    @exclude_from_compile
    def fire_with_skip(self, x: Tensor, skip: Tensor) -> Tensor:
        """The spikes of `residual`. With a batch norm it is faster, because nothing else needs the summed current.

        Raises:
            ValueError: if the input or the skip has the wrong shape.
        """
        self._check(x)
        shape = (len(x), *self.synapse.output_shape(x.shape[1:], self.weight.shape))
        if skip.shape != shape:
            raise ValueError(f"{self.name}: expected a skip like its current {shape}, got {tuple(skip.shape)}")
        if type(self.norm) is BatchNorm and self.norm.training and self._whole and not self._has_more_state:
            self._count_norm(x)
            return self.norm.fire(x, self.synapse_weights()[0], self.spec, self.leak, skip)
        return run_lif(self, self._current(x) + skip, self.leak, self.threshold)

    def synapse_weights(self) -> tuple[Tensor, Tensor | None]:
        """The weights and the bias (O,) that the synapse uses, after the norm; at least float32."""
        gain = None if self.gain is None else widen(self.gain)
        weight, norm = widen(self.weight), self.norm
        if type(norm) is WeightNorm and not isinstance(self.synapse, ConvTransposeSynapse):  # needs no other shape
            return norm.synapse(weight, gain, self.bias)
        rows, bias = norm.synapse(self.synapse.by_output(weight), gain, self.bias)
        return self.synapse.from_rows(rows, weight.shape), bias

    def _find_weights(self, x: Tensor) -> tuple[Tensor | PreparedWeights, Tensor | None]:
        """`synapse_weights`. They are prepared, if the call with this input needs no gradient."""
        return self._prepare_weights() if self._can_prepare(x, self.weight) else self.synapse_weights()

    def _prepare_weights(self) -> tuple[Tensor | PreparedWeights, Tensor | None]:
        gain = self.gain
        if (
            gain is not None
            and type(self.norm) is WeightNorm
            and type(self).synapse_weights is SpikingLayer.synapse_weights
        ):
            return prepare_weights(self, [self.weight, gain], lambda: self.synapse_weights()[0]), self.bias
        used, bias = self.synapse_weights()  # what else they depend on is not known
        learns = torch.is_grad_enabled() and (used.requires_grad or (bias is not None and bias.requires_grad))
        return used if learns else prepare_weights(self, [used], lambda: used), bias

    def fold_norm(self) -> None:
        """Replace the batch norm by the fixed scale and shift that it applies in evaluation, for deployment.

        Raises:
            ValueError: if the layer has no batch norm.
        """
        if not isinstance(self.norm, BatchNorm):
            raise ValueError(f"{self.name}: cannot fold {type(self.norm).__name__}; only a batch norm can be folded")
        self.norm = self.norm.frozen()

    def calibrated(self) -> tuple[nn.Parameter, Tensor] | None:
        """The parameter that calibration scales, and its value at gain 1. None if nothing can be scaled.

        It is the gain, or gamma of a batch norm. Without a norm it is the weights, as in LSUV (Mishkin and Matas 2016).
        """
        if self.gain is not None:
            return self.gain, torch.ones_like(self.gain)
        if isinstance(self.norm, BatchNorm):
            return self.norm.weight, torch.ones_like(self.norm.weight)
        return (self.weight, self.weight.detach().clone()) if self.norm.has_bias else None

    def _check(self, x: Tensor) -> None:
        check_input(self.name, x, *self._features)
        if x.dim() > 3 and min(self.synapse.output_shape(x.shape[1:], self.weight.shape)[2:]) < 1:
            raise ValueError(
                f"{self.name}: expected an input at least as large as the kernel {tuple(self.weight.shape[2:])}, "
                f"got {tuple(x.shape)}"
            )

    def _count_norm(self, x: Tensor) -> None:
        """Record how often a batch norm reads and writes the current in training."""
        if self.trace is None or not any(isinstance(part, BatchNorm) and part.training for part in self.norm.modules()):
            return
        steps = 1 if x.stride(0) == 0 else x.shape[0]
        shape = self.synapse.output_shape(torch.Size((steps * x.shape[1], *x.shape[2:])), self.weight.shape)
        for engine, count in batch_norm_passes(shape.numel(), has_backward=torch.is_grad_enabled()).items():
            self.trace.record(self.name, engine, count)


def _check_groups(in_channels: int, out_channels: int, groups: int) -> None:
    if groups < 1 or in_channels % groups or out_channels % groups:
        raise ValueError(
            f"expected numbers of channels that are multiples of groups={groups}, got {in_channels} in and "
            f"{out_channels} out"
        )


@mark_engine_module
class SpikingConv2d(SpikingLayer):
    """Spiking convolution: (T, B, C, H, W) to spikes (T, B, C', H', W').

    Args:
        in_channels: C.
        out_channels: C'.
        kernel_size: side of the kernel, or its rows and columns.
        stride: step of the kernel.
        padding: zeros added at each border; or rows and columns of them, "same" or "valid".
        groups: groups of channels without connections between them. C groups make the convolution depthwise.
        dilation: distance between the pixels that the kernel meets.
        norm: "weight", "batch", "threshold", "affine", "none", or a function that makes the norm.
        neuron: the neuron's parameters.
        surrogate: the surrogate gradient of the spike.
        analog_input: True if the input is analog values, not spikes.

    Raises:
        ValueError: if the channels are not multiples of the groups, or the norm is unknown.
    """

    synapse: ConvSynapse

    def __init__(
        self,
        in_channels: int,
        out_channels: int,
        kernel_size: int | tuple[int, int],
        stride: int = 1,
        padding: int | tuple[int, int] | str = 0,
        *,
        groups: int = 1,
        dilation: int = 1,
        norm: NormName | NormFactory = "weight",
        neuron: LIF | None = None,
        surrogate: Surrogate | None = None,
        analog_input: bool = False,
    ) -> None:
        _check_groups(in_channels, out_channels, groups)
        kernel = kernel_size if isinstance(kernel_size, tuple) else (kernel_size, kernel_size)
        super().__init__(
            (out_channels, in_channels // groups, *kernel),
            out_channels,
            conv_synapse(stride, margins_of(padding, kernel, stride, dilation), groups, dilation),
            (in_channels, "H", "W"),
            norm=norm,
            neuron=neuron,
            surrogate=surrogate,
            analog_input=analog_input,
        )


@mark_engine_module
class SpikingConvTranspose2d(SpikingLayer):
    """Spiking transposed convolution: (T, B, C, H, W) to spikes (T, B, C', H', W').

    H' = (H - 1) stride - 2 padding + kernel_size + output_padding. The weights are (C, C' / groups, k, k), as in torch.

    Args:
        in_channels: C.
        out_channels: C'.
        kernel_size: side of the square kernel.
        stride: step of the kernel in the output.
        padding: rows and columns removed at each border of the output.
        output_padding: rows and columns added at the lower and right border, fewer than the stride.
        groups: groups of channels without connections between them.
        norm: "weight", "batch", "threshold", "affine", "none", or a function that makes the norm.
        neuron: the neuron's parameters.
        surrogate: the surrogate gradient of the spike.
        analog_input: True if the input is analog values, not spikes.

    Raises:
        ValueError: if the channels are not multiples of the groups, the output padding is not below the stride, or the
            norm is unknown.
    """

    def __init__(
        self,
        in_channels: int,
        out_channels: int,
        kernel_size: int,
        stride: int = 1,
        padding: int = 0,
        output_padding: int = 0,
        *,
        groups: int = 1,
        norm: NormName | NormFactory = "weight",
        neuron: LIF | None = None,
        surrogate: Surrogate | None = None,
        analog_input: bool = False,
    ) -> None:
        _check_groups(in_channels, out_channels, groups)
        if not 0 <= output_padding < stride:
            raise ValueError(
                f"expected an output_padding of at least 0 and below the stride {stride}, got {output_padding}"
            )
        super().__init__(
            (in_channels, out_channels // groups, kernel_size, kernel_size),
            out_channels,
            ConvTransposeSynapse(stride, padding, output_padding, groups),
            (in_channels, "H", "W"),
            norm=norm,
            neuron=neuron,
            surrogate=surrogate,
            analog_input=analog_input,
        )


@mark_engine_module
class SpikingLinear(SpikingLayer):
    """Fully connected spiking layer: (T, B, I) to spikes (T, B, O).

    Args:
        in_features: I.
        out_features: O.
        norm: "weight", "batch", "threshold", "affine", "none", or a function that makes the norm.
        neuron: the neuron's parameters.
        surrogate: the surrogate gradient of the spike.
        analog_input: True if the input is analog values, not spikes.

    Raises:
        ValueError: if the norm is unknown.
    """

    def __init__(
        self,
        in_features: int,
        out_features: int,
        *,
        norm: NormName | NormFactory = "weight",
        neuron: LIF | None = None,
        surrogate: Surrogate | None = None,
        analog_input: bool = False,
    ) -> None:
        super().__init__(
            (out_features, in_features),
            out_features,
            LinearSynapse(),
            (in_features,),
            norm=norm,
            neuron=neuron,
            surrogate=surrogate,
            analog_input=analog_input,
        )


@mark_engine_module
class Readout(EngineLayer):
    """Leaky integrators that never fire: (T, B, I) to their mean over time (B, O). `state_dict`: `weight`, `bias`.

    Args:
        in_features: I.
        out_features: O.
        leak: factor on the membrane from one time step to the next. With 0.0 the neurons have no memory.
        analog_input: True if the input is analog values, not spikes.
        mean: False to return the membrane at each time step instead (T, B, O).
    """

    def __init__(
        self,
        in_features: int,
        out_features: int,
        *,
        leak: float = 0.5,
        analog_input: bool = False,
        mean: bool = True,
    ) -> None:
        super().__init__(LinearSynapse(), LIF(leak=leak, reset="none"), None, analog_input)
        self.mean = mean
        bound = 1.0 / math.sqrt(in_features)
        self.weight = nn.Parameter(torch.empty(out_features, in_features).uniform_(-bound, bound))
        self.bias = nn.Parameter(torch.zeros(out_features))

    @exclude_from_compile
    def forward(self, x: Tensor) -> Tensor:
        """Return the mean membrane (B, O), or the membrane (T, B, O), for the input spikes (T, B, I).

        Raises:
            ValueError: if the input has the wrong shape.
        """
        check_input(self.name, x, self.weight.shape[1])
        if self._whole:
            membrane = run_layer(x, *self._find_weights(x), self.spec)
        else:
            membrane = run_lif(self, run_synapse(x, *self._find_weights(x), self.spec), None, None)
        return mean_over_time(membrane, self._mask) if self.mean else membrane

    def _find_weights(self, x: Tensor) -> tuple[Tensor | PreparedWeights, Tensor | None]:
        return self._prepare_weights() if self._can_prepare(x, self.weight) else (self.weight, self.bias)

    def _prepare_weights(self) -> tuple[Tensor | PreparedWeights, Tensor | None]:
        return prepare_weights(self, [self.weight], lambda: self.weight), self.bias
