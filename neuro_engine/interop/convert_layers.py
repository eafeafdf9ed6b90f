"""Converts single layers of torch, snnTorch and SpikingJelly. It recognises them by their class names."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, ClassVar

import torch
from torch import Tensor, nn

from neuro_engine.built_in import is_engine_module, mark_engine_module
from neuro_engine.interop.convert_neurons import ConvertedNeurons, require_attribute
from neuro_engine.interop.weight_links import link_change, link_weights
from neuro_engine.layer_names import prefix_errors
from neuro_engine.layers import (
    AvgPool2d,
    BatchNorm,
    Chain,
    Current,
    Dropout,
    Flatten,
    GlobalAvgPool2d,
    Loop,
    MaxPool2d,
    Membranes,
    Norm,
    Readout,
    Scale,
    SpikingConv1d,
    SpikingConv2d,
    SpikingConvTranspose2d,
    SpikingLayer,
    SpikingLinear,
    SpikingRecurrent,
    SynapseFilter,
    Unflatten,
    Vote,
)
from neuro_engine.layers import Neurons as NeuronsAlone
from neuro_engine.layers.step_norm import StepBatchNorm
from neuro_engine.neuron import LIF
from neuro_engine.surrogate import triangle
from neuro_engine.uncounted import is_library_neuron

SYNAPSES = ("Linear", "Conv1d", "Conv2d", "ConvTranspose2d")
NORMS = ("BatchNorm1d", "BatchNorm2d", "ThresholdDependentBatchNorm1d", "ThresholdDependentBatchNorm2d")
POOLS = ("MaxPool2d", "AvgPool2d")


@mark_engine_module
class PooledCurrent(Norm):
    """A norm that pools the current before the neurons receive it, as in Conv2d, MaxPool2d, Leaky.

    `state_dict`: `bias` (O,) where no norm comes before the pool, otherwise the parameters of that norm under `norm`.

    Args:
        channels: output channels O.
        norm: norm that is applied to the current before the pool, or None.
        pool: a pooling layer (T, B, C, H, W).
    """

    has_bias: ClassVar[bool] = False  # of the layer: the bias is here or in the norm
    on_current: ClassVar[bool] = True
    bias: nn.Parameter | None

    def __init__(self, channels: int, norm: BatchNorm | None, pool: nn.Module) -> None:
        super().__init__()
        self.norm, self.pool = norm, pool
        self.register_parameter("bias", nn.Parameter(torch.zeros(channels)) if norm is None else None)

    def forward(self, current: Tensor) -> Tensor:
        """The pooled current (T, B, O, H // k, W // k)."""
        if self.norm is not None:
            current = self.norm(current)
        elif self.bias is not None and type(self.pool) is MaxPool2d:  # the same sums, of fewer values
            return self.pool(current) + self.bias.view(-1, 1, 1)  # type: ignore[no-any-return]
        elif self.bias is not None:
            current = current + self.bias.view(-1, 1, 1)
        return self.pool(current)  # type: ignore[no-any-return]


@dataclass(slots=True)
class PendingSynapse:
    """A synapse whose neurons have not come yet, with the norm and the pool after it."""

    name: str
    synapse: Any
    norm: BatchNorm | None = None
    pool: nn.Module | None = None

    @property
    def plain(self) -> bool:
        """True if neither a norm nor a pool came after the synapse."""
        return self.norm is None and self.pool is None


def _same_for_both_axes(module: nn.Module, attribute: str) -> int:
    """The value of an attribute that must be the same number for both axes."""
    value: Any = getattr(module, attribute)
    sides = (value[0], value[-1]) if isinstance(value, tuple | list) else (value, value)
    if sides[0] != sides[1] or not isinstance(sides[0], int):
        raise ValueError(f"{attribute}={value!r} differs between the axes; only equal values are supported")
    return sides[0]


def convert_stateless(module: Any) -> nn.Module:
    """Layers without weights."""
    if isinstance(module, nn.Module) and is_engine_module(module):
        return module
    kind = type(module).__name__.removeprefix("MultiStep")
    if kind in POOLS:
        window = [_same_for_both_axes(module, attribute) for attribute in ("kernel_size", "stride", "padding")]
        require_attribute(module, dilation=1, ceil_mode=False, return_indices=False, divisor_override=None)
        if window[2]:
            require_attribute(module, count_include_pad=True)
        return MaxPool2d(*window) if kind == "MaxPool2d" else AvgPool2d(*window)
    if kind == "Flatten":
        require_attribute(module, start_dim=1, end_dim=-1)
        return Flatten()
    if kind == "Unflatten":
        require_attribute(module, dim=1)
    if kind == "AdaptiveAvgPool2d" and module.output_size not in (1, (1, 1)):
        kind = ""
    builders: dict[str, Callable[[], nn.Module]] = {
        "AdaptiveAvgPool2d": GlobalAvgPool2d,
        "Dropout": lambda: Dropout(module.p),
        "SynapseFilter": lambda: _convert_filter(module),
        "Unflatten": lambda: Unflatten(module.unflattened_size),
        "VotingLayer": lambda: Vote(module.voting_size),
    }
    if kind in builders:
        return builders[kind]()
    raise ValueError(f"cannot convert {type(module).__name__}({module.extra_repr()}); {_suggest_layers(module)}")


def _suggest_layers(module: nn.Module) -> str:
    """What to write in place of a layer that cannot be converted."""
    kind = type(module).__name__
    if is_library_neuron(module):
        return "use Leaky, Synaptic or RLeaky of snnTorch, or IFNode, LIFNode or ParametricLIFNode of SpikingJelly"
    if "Norm" in kind:
        return "use BatchNorm1d or BatchNorm2d"
    if "Dropout" in kind:
        return "use Dropout"
    return (
        "supported are Linear, Conv1d, Conv2d, ConvTranspose2d, MaxPool2d, AvgPool2d, AdaptiveAvgPool2d(1), Flatten, "
        "Unflatten, batch norms, Dropout, SynapseFilter, VotingLayer and the known neurons"
    )


def _convert_filter(module: Any) -> SynapseFilter:
    if not module.learnable:
        return SynapseFilter(module.tau)
    layer = SynapseFilter(1.0 / float(torch.sigmoid(module.w.detach())), learn=True)
    layer.rate_logit = _copy_parameter(module.w, module.w)
    return layer


def convert_batch_norm(module: Any, *, each_step: bool = False) -> BatchNorm:
    """The norm with the parameters and the statistics of a batch norm. `each_step`: a loop over time calls it."""
    if module.momentum is None:
        raise ValueError("cannot convert a batch norm with momentum=None (an average over all batches); set a momentum")
    require_attribute(module, eps=1e-5, affine=True, track_running_stats=True)
    kind = StepBatchNorm if each_step else BatchNorm
    norm = kind(module.num_features, momentum=module.momentum, precise=True).to(module.weight)
    norm.load_state_dict({key: getattr(module, key) for key in norm.state_dict()})
    for key, tensor in norm.state_dict(keep_vars=True).items():
        link_weights(tensor, getattr(module, key))
    return norm


def build_spiking_layer(pending: PendingSynapse, neurons: ConvertedNeurons, *, exact: bool = False) -> SpikingLayer:
    """The layer for a synapse, what came after it, and neurons.

    A recurrent bias is added to the layer's own. With `exact` it stays apart if that one trains, because an optimizer
    moves the sum of two biases twice as far.
    """
    source, norm, pool = pending.synapse, pending.norm, pending.pool

    def made(channels: int, _neuron: LIF) -> Norm:
        plain = Norm() if norm is None else norm
        return plain if pool is None else PooledCurrent(channels, norm, pool)

    options: dict[str, Any] = {"norm": made, "neuron": neurons.neuron, "surrogate": neurons.surrogate}
    with prefix_errors(pending.name):
        recurrent = neurons.recurrent
        layer = _build_synapse(source, options, recurrent=recurrent is not None).to(source.weight)
    with torch.no_grad():
        _copy_weights(layer.weight, source.weight)
        if source.bias is not None and norm is not None:
            norm.running_mean -= source.bias  # the norm subtracts its mean, so the bias goes into the mean
            link_change(norm.running_mean, lambda values: values + source.bias)
        bias = layer.norm.bias if isinstance(layer.norm, PooledCurrent | BatchNorm) else layer.bias
        if source.bias is not None and norm is None:
            assert bias is not None
            _copy_weights(bias, source.bias)
        if isinstance(layer, SpikingRecurrent) and recurrent is not None:
            _copy_weights(layer.recurrent_weight, recurrent.weight)
            other_bias = (source if norm is None else norm).bias
            if recurrent.bias is not None and exact and other_bias is not None and other_bias.requires_grad:
                layer.recurrent_bias = _copy_parameter(recurrent.bias, source.weight)
            elif recurrent.bias is not None:
                assert bias is not None
                rest = bias.clone()
                bias.add_(recurrent.bias)
                link_weights(bias, recurrent.bias, lambda values: values - rest)
    for copied in _copy_neurons(layer, neurons, source.weight):
        if isinstance(layer, SpikingConv1d) and copied.dim() > 1:
            copied.data = copied.data.unsqueeze(-2)
    return layer


def _copy_neurons(layer: SpikingLayer | NeuronsAlone, neurons: ConvertedNeurons, like: Tensor | None) -> list[Tensor]:
    """Give a layer the tensors of its neurons, and return them. With `like` they get its type and device."""
    if neurons.raw_leak is not None or neurons.leak_tau is not None:
        layer.leak_logit = None
    for key, x in neurons.tensors.items():
        setattr(layer, key, _copy_parameter(x, x if like is None else like))
    return [getattr(layer, key) for key in neurons.tensors]


def can_fuse(pending: PendingSynapse, neurons: ConvertedNeurons) -> bool:
    """Whether a synapse and neurons can be one spiking layer."""
    linear = all(type(part).__name__ == "Linear" for part in (pending.synapse, neurons.recurrent))
    return neurons.fires and not neurons.membranes and neurons.layer is None and (neurons.recurrent is None or linear)


def _copy_parameter(parameter: nn.Parameter, like: Tensor) -> nn.Parameter:
    copied = nn.Parameter(parameter.detach().clone().to(like), parameter.requires_grad)
    link_weights(copied, parameter)
    return copied


@torch.no_grad()
def _copy_weights(target: Tensor, source: Tensor) -> None:
    target.copy_(source.view_as(target))
    link_weights(target, source)


def build_neuron_layer(neurons: ConvertedNeurons) -> nn.Module:
    """The layer for neurons that do not directly follow a synapse."""
    if neurons.layer is not None:
        return neurons.layer
    kind = Membranes if neurons.membranes and neurons.fires else NeuronsAlone
    layer = kind(neurons.neuron, neurons.surrogate, fires=neurons.fires)
    _copy_neurons(layer, neurons, None)
    return layer if neurons.recurrent is None else _build_loop(layer, neurons.recurrent)


def _build_loop(neurons: nn.Module, connection: Any) -> Loop:
    """Neurons whose spikes return to them."""
    kind = type(connection).__name__
    if kind == "RecurrentOneToOne":
        scale = Scale(connection.V).requires_grad_(connection.V.requires_grad)
        link_weights(scale.scale, connection.V)
        back: nn.Module = scale
    else:
        back = build_current_layer(PendingSynapse("recurrent", connection))
    sources = {"back": ["neurons"], "neurons": ["", "back"]}
    if kind != "Conv1d":
        return Loop({"back": back, "neurons": neurons}, sources)
    # Within populations. It runs after the neurons, so not even its bias reaches them at the first step
    populations = Unflatten((connection.in_channels, *connection.kernel_size))
    back = Chain({"populations": populations, "synapse": back, "flatten": Flatten()})
    return Loop({"neurons": neurons, "back": back, "output": nn.Identity()}, {**sources, "output": ["neurons"]})


def _build_synapse(source: Any, options: dict[str, Any], *, recurrent: bool) -> SpikingLayer:
    """A layer with the geometry of a synapse."""
    if type(source).__name__ == "Linear":
        kind = SpikingRecurrent if recurrent else SpikingLinear
        return kind(source.in_features, source.out_features, **options)
    require_attribute(source, padding_mode="zeros")
    channels, stride, dilation = (
        (source.in_channels, source.out_channels),
        _same_for_both_axes(source, "stride"),
        _same_for_both_axes(source, "dilation"),
    )
    options = {"groups": source.groups, **options}
    if type(source).__name__ == "Conv2d":
        return SpikingConv2d(*channels, source.kernel_size, stride, source.padding, dilation=dilation, **options)
    side, padding = _same_for_both_axes(source, "kernel_size"), source.padding
    if type(source).__name__ == "Conv1d":
        padding = padding if isinstance(padding, str) else padding[0]
        return SpikingConv1d(*channels, side, stride, padding, dilation=dilation, **options)
    if dilation != 1:
        raise ValueError(
            f"cannot convert a transposed convolution with dilation {source.dilation}; only 1 is supported"
        )
    output_padding = _same_for_both_axes(source, "output_padding")
    return SpikingConvTranspose2d(
        *channels, side, stride, _same_for_both_axes(source, "padding"), output_padding, **options
    )


def build_current_layer(pending: PendingSynapse) -> Current:
    """The layer for a synapse that no neurons follow directly."""
    return Current(build_spiking_layer(pending, ConvertedNeurons(LIF(), triangle())))


def ends_in_readout(pending: PendingSynapse, neurons: ConvertedNeurons | None = None) -> bool:
    """Whether a synapse, alone or with neurons that do not fire, can become a `Readout`."""
    plain = neurons is None or not neurons.tensors
    return type(pending.synapse).__name__ == "Linear" and pending.plain and plain


def build_readout(pending: PendingSynapse, neuron: LIF | None = None, *, mean: bool = True) -> Readout:
    """The layer for a linear synapse whose neurons do not fire. Without neurons it has no memory."""
    source = pending.synapse
    layer = Readout(source.in_features, source.out_features, leak=0.0, mean=mean).to(source.weight)
    layer.neuron = layer.neuron if neuron is None else neuron
    _copy_weights(layer.weight, source.weight)
    if source.bias is not None:
        _copy_weights(layer.bias, source.bias)
    return layer
