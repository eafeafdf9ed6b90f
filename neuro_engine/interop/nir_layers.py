"""The layers for the nodes of a NIR graph."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import numpy as np
import torch
from torch import nn

from neuro_engine.interop.nir_heterogeneous import HeterogeneousNeurons
from neuro_engine.interop.nir_neuron import Population, has_analog_input
from neuro_engine.layers import (
    AvgPool2d,
    Chain,
    Delay,
    Flatten,
    Neurons,
    Operation,
    Readout,
    Scale,
    SpikingConv1d,
    SpikingConv2d,
    SpikingLayer,
    SpikingLinear,
    SpikingRecurrent,
    SumPool2d,
)
from neuro_engine.neuron import LIF


def build_readout(node: Any, population: Population | HeterogeneousNeurons) -> Readout:
    """A linear node at the end of the graph, with integrators. Their gain is multiplied into the weights."""
    neuron, (outputs, inputs) = population.neuron, _weight_shape(node, 2)
    layer = Readout(inputs, outputs, leak=neuron.leak, analog_input=_takes_values(node, population))
    _set_weights(layer, *_scale_by_gain(node, population, neuron.gain))
    return layer


def _takes_values(node: Any, population: Population | HeterogeneousNeurons) -> bool:
    """Whether the metadata of a synapse, or of its neurons, say that its input is analog."""
    return has_analog_input(node) or (isinstance(population, Population) and population.analog_input)


def _scale_by_gain(node: Any, population: Population | HeterogeneousNeurons, gain: float = 1.0) -> tuple[Any, Any]:
    """The weights and the bias of a synapse, times the gain of its neurons."""
    weight, bias = node.weight, _bias(node)
    if np.shape(bias) != weight.shape[:1]:
        raise ValueError(f"expected a bias for each of {len(weight)} outputs, got the shape {np.shape(bias)}")
    if isinstance(population, Population):
        return (weight, bias) if gain == 1.0 else (weight * gain, bias * gain)
    if len(population.factor) not in (1, len(weight)):
        raise ValueError(f"expected {len(weight)} neurons after this node, got {len(population.factor)}")
    factor = population.factor.astype(weight.dtype)
    return weight * _by_row(factor, weight), (bias * factor + population.shift).astype(weight.dtype)


def _by_row(values: Any, weight: Any) -> Any:
    return values.reshape(-1, *[1] * (weight.ndim - 1))


def convert_stateless(node: Any, dt: float) -> nn.Module:
    """The layer for a node without weights and neurons."""
    kind = type(node).__name__
    if kind in ("AvgPool2d", "SumPool2d"):
        window = [_same_for_both_axes(node, field) for field in ("kernel_size", "stride", "padding")]
        return AvgPool2d(*window) if kind == "AvgPool2d" else SumPool2d(*window)
    if kind == "Flatten" and node.start_dim in (0, 1) and node.end_dim == -1:  # 1 if the shape has a batch axis
        return Flatten()
    if kind == "Flatten":
        return Operation("flatten", *(int(axis) + 2 * int(axis >= 0) for axis in (node.start_dim, node.end_dim)))
    if kind == "Scale":
        return Scale(torch.tensor(node.scale, dtype=torch.get_default_dtype()))
    if kind == "Threshold":
        return _build_threshold(np.asarray(node.threshold))
    if kind == "Delay":
        return Delay(torch.tensor(np.rint(np.asarray(node.delay) / dt).astype(np.int64)))
    raise ValueError(f"there is no layer for a node of type {kind}")


def _build_threshold(threshold: Any) -> nn.Module:
    """Neurons without memory, which fire at a threshold."""
    if np.unique(threshold).size == 1:
        return Neurons(LIF(leak=0.0, threshold=float(threshold.flat[0]), reset="none"))
    if np.any(threshold <= 0):
        raise ValueError(f"the thresholds {threshold} are not supported; they must be equal, or all above 0")
    scale = Scale(torch.tensor(1.0 / threshold, dtype=torch.get_default_dtype()))
    return Chain({"scale": scale, "neurons": Neurons(LIF(leak=0.0, reset="none"))})


def build_neurons(population: Population | HeterogeneousNeurons, like: Any, *, fires: bool) -> Neurons:
    """The layer for neurons after a synapse that already has their factors. `like` has their axes."""
    surrogate = population.surrogate if isinstance(population, Population) else None
    layer = Neurons(replace(population.neuron, leak_by_channel=False), surrogate, fires=fires)
    _set_learned(layer, population, torch.get_default_dtype())
    if isinstance(population, HeterogeneousNeurons) and population.leak is not None:
        layer.leak_logit = _leak_logit(_by_row(population.leak, like), torch.get_default_dtype())
    return layer


def build_neuron_layer(population: Population | HeterogeneousNeurons, like: Any, *, fires: bool) -> nn.Module:
    """The layer for neurons that do not directly follow a synapse. `like` has their axes."""
    if isinstance(population, Population):
        return build_neurons(population, like, fires=fires)
    if np.any(population.shift):
        raise ValueError("a resting potential is only supported directly after a synapse; v_leak must be 0 here")
    scale = Scale(torch.tensor(_by_row(population.factor, like), dtype=torch.get_default_dtype()))
    return Chain({"scale": scale, "neurons": build_neurons(population, like, fires=fires)})


def _set_learned(
    layer: Neurons | SpikingLayer, population: Population | HeterogeneousNeurons, dtype: torch.dtype
) -> None:
    """Give a layer the leaks and thresholds that its neurons had learned before the export. They learn no more."""
    if not isinstance(population, Population):
        return
    if population.leaks is not None:
        layer.leak_logit = None
    for key, values in (("raw_leak", population.leaks), ("threshold", population.thresholds)):
        if values is not None:
            x = torch.tensor(values, dtype=dtype)
            x = x.unsqueeze(-2) if isinstance(layer, SpikingConv1d) and x.dim() > 1 else x
            setattr(layer, key, nn.Parameter(x, requires_grad=False))


def _leak_logit(leak: Any, dtype: torch.dtype) -> nn.Parameter:
    """The leaks of single neurons, which do not learn."""
    return nn.Parameter(torch.logit(torch.tensor(leak)).to(dtype), requires_grad=False)


def build_spiking_layer(
    node: Any, population: Population | HeterogeneousNeurons, back: Any = None
) -> SpikingLinear | SpikingConv2d:
    """The layer for a synapse and neurons.

    Args:
        node: the synapse.
        population: the neurons.
        back: the synapse from the neurons to themselves, or None.
    """
    options: dict[str, Any] = {"norm": "none", "neuron": population.neuron}
    options["analog_input"] = _takes_values(node, population)
    if isinstance(population, Population):
        options["surrogate"] = population.surrogate
    layer: SpikingLinear | SpikingConv2d
    if type(node).__name__ in ("Conv1d", "Conv2d"):
        layer = _build_convolution(node, options)
    else:
        outputs, inputs = _weight_shape(node, 2)
        layer = (SpikingLinear if back is None else SpikingRecurrent)(inputs, outputs, **options)
    weight, bias = _scale_by_gain(node, population)
    weight = weight.reshape(layer.weight.shape)
    if isinstance(population, HeterogeneousNeurons) and population.leak is not None:
        layer.leak_logit = _leak_logit(_by_row(population.leak, weight[0]), torch.tensor(weight).dtype)
    _set_weights(layer, weight, bias)
    _set_learned(layer, population, layer.weight.dtype)
    if isinstance(layer, SpikingRecurrent) and layer.bias is not None:
        weight, bias = _scale_by_gain(back, population)
        shift = population.shift if isinstance(population, HeterogeneousNeurons) else 0.0  # already in the first bias
        layer.recurrent_weight = nn.Parameter(torch.tensor(weight))
        layer.bias.data += torch.tensor(bias - shift).to(layer.bias)
    return layer


def _build_convolution(node: Any, options: dict[str, Any]) -> SpikingConv2d:
    outputs, inputs, *kernel = _weight_shape(node, 3 if type(node).__name__ == "Conv1d" else 4)
    stride, groups = _same_for_both_axes(node, "stride"), int(node.groups)
    options = {"groups": groups, "dilation": _same_for_both_axes(node, "dilation"), **options}
    padding: Any = node.padding.decode() if isinstance(node.padding, bytes) else node.padding
    named = isinstance(padding, str)
    if len(kernel) == 1:
        padding = padding if named else _same_for_both_axes(node, "padding")
        return SpikingConv1d(inputs * groups, outputs, kernel[0], stride, padding, **options)
    padding = padding if named else tuple(map(int, np.broadcast_to(padding, 2)))
    return SpikingConv2d(inputs * groups, outputs, (kernel[0], kernel[1]), stride, padding, **options)


def _weight_shape(node: Any, axes: int) -> tuple[int, ...]:
    """The shape of a node's weights."""
    if node.weight.ndim != axes:
        raise ValueError(f"expected weights of {axes} dimensions, got {tuple(node.weight.shape)}")
    return tuple(node.weight.shape)


def _same_for_both_axes(node: Any, field: str) -> int:
    """The value of a field that must be the same number for both axes."""
    values = np.unique(getattr(node, field))
    if values.size != 1:
        raise ValueError(f"{field}={getattr(node, field)} differs between the axes; only equal values are supported")
    return int(values[0])


def _bias(node: Any) -> Any:
    bias = getattr(node, "bias", None)
    return np.zeros(len(node.weight), node.weight.dtype) if bias is None else bias


def _set_weights(layer: Readout | SpikingLinear | SpikingConv2d, weight: Any, bias: Any) -> None:
    layer.weight = nn.Parameter(torch.tensor(weight))
    layer.bias = nn.Parameter(torch.tensor(bias, dtype=layer.weight.dtype))
