"""The layers for the nodes of a NIR graph."""

from __future__ import annotations

from typing import Any

import numpy as np
import torch
from torch import nn

from neuro_engine.interop.nir_differing import Differing
from neuro_engine.interop.nir_neuron import Population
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
    SpikingLinear,
    SpikingRecurrent,
    SumPool2d,
)
from neuro_engine.neuron import LIF


def readout(node: Any, found: Population | Differing) -> Readout:
    """A linear node at the end of the graph, with integrators. Their gain is multiplied into the weights."""
    neuron, (outputs, inputs) = found.neuron, _sizes(node, 2)
    analog_input = isinstance(found, Population) and found.analog_input
    layer = Readout(inputs, outputs, leak=neuron.leak, analog_input=analog_input)
    _fill(layer, *_scaled(node, found, neuron.gain))
    return layer


def _scaled(node: Any, found: Population | Differing, gain: float = 1.0) -> tuple[Any, Any]:
    """The weights and the bias of a synapse, times the gain of its neurons."""
    weight, bias = node.weight, _bias(node)
    if np.shape(bias) != weight.shape[:1]:
        raise ValueError(f"expected a bias for each of {len(weight)} outputs, got the shape {np.shape(bias)}")
    if isinstance(found, Population):
        return (weight, bias) if gain == 1.0 else (weight * gain, bias * gain)
    if len(found.factor) not in (1, len(weight)):
        raise ValueError(f"expected {len(weight)} neurons after this node, got {len(found.factor)}")
    factor = found.factor.astype(weight.dtype)
    return weight * _by_row(factor, weight), (bias * factor + found.shift).astype(weight.dtype)


def _by_row(values: Any, weight: Any) -> Any:
    return values.reshape(-1, *[1] * (weight.ndim - 1))


def stateless(node: Any, dt: float) -> nn.Module:
    """The layer for a node without weights and neurons."""
    kind = type(node).__name__
    if kind in ("AvgPool2d", "SumPool2d"):
        window = [_one(node, field) for field in ("kernel_size", "stride", "padding")]
        return AvgPool2d(*window) if kind == "AvgPool2d" else SumPool2d(*window)
    if kind == "Flatten" and node.start_dim in (0, 1) and node.end_dim == -1:  # 1 if the shape has a batch axis
        return Flatten()
    if kind == "Flatten":
        return Operation("flatten", *(int(axis) + 2 * int(axis >= 0) for axis in (node.start_dim, node.end_dim)))
    if kind == "Scale":
        return Scale(torch.tensor(node.scale, dtype=torch.get_default_dtype()))
    if kind == "Threshold":
        return _comparison(np.asarray(node.threshold))
    if kind == "Delay":
        return Delay(torch.tensor(np.rint(np.asarray(node.delay) / dt).astype(np.int64)))
    raise ValueError(f"there is no layer for a node of type {kind}")


def _comparison(threshold: Any) -> nn.Module:
    """Neurons without memory, which fire at a threshold."""
    if np.unique(threshold).size == 1:
        return Neurons(LIF(leak=0.0, threshold=float(threshold.flat[0]), reset="none"))
    if np.any(threshold <= 0):
        raise ValueError(f"expected thresholds that are equal or all above 0, got {threshold}")
    scale = Scale(torch.tensor(1.0 / threshold, dtype=torch.get_default_dtype()))
    return Chain({"scale": scale, "neurons": Neurons(LIF(leak=0.0, reset="none"))})


def neurons(found: Population | Differing, like: Any, *, fires: bool) -> Neurons:
    """The layer for neurons after a synapse that already has their factors. `like` has their axes."""
    layer = Neurons(found.neuron, found.surrogate if isinstance(found, Population) else None, fires=fires)
    if isinstance(found, Differing) and found.leak is not None:
        layer.leak_logit = _logit(_by_row(found.leak, like), torch.get_default_dtype())
    return layer


def neurons_alone(found: Population | Differing, like: Any, *, fires: bool) -> nn.Module:
    """The layer for neurons that do not directly follow a synapse. `like` has their axes."""
    if isinstance(found, Population):
        return neurons(found, like, fires=fires)
    if np.any(found.shift):
        raise ValueError("expected v_leak to be 0 for neurons that do not directly follow a synapse")
    scale = Scale(torch.tensor(_by_row(found.factor, like), dtype=torch.get_default_dtype()))
    return Chain({"scale": scale, "neurons": neurons(found, like, fires=fires)})


def _logit(leak: Any, dtype: torch.dtype) -> nn.Parameter:
    """The leaks of single neurons, which do not learn."""
    return nn.Parameter(torch.logit(torch.tensor(leak)).to(dtype), requires_grad=False)


def spiking(node: Any, found: Population | Differing, back: Any = None) -> SpikingLinear | SpikingConv2d:
    """The layer for a synapse and neurons.

    Args:
        node: the synapse.
        found: the neurons.
        back: the synapse from the neurons to themselves, or None.
    """
    options: dict[str, Any] = {"norm": "none", "neuron": found.neuron}
    if isinstance(found, Population):
        options |= {"surrogate": found.surrogate, "analog_input": found.analog_input}
    layer: SpikingLinear | SpikingConv2d
    if type(node).__name__ in ("Conv1d", "Conv2d"):
        layer = _convolution(node, options)
    else:
        outputs, inputs = _sizes(node, 2)
        layer = (SpikingLinear if back is None else SpikingRecurrent)(inputs, outputs, **options)
    weight, bias = _scaled(node, found)
    weight = weight.reshape(layer.weight.shape)
    if isinstance(found, Differing) and found.leak is not None:
        layer.leak_logit = _logit(_by_row(found.leak, weight[0]), torch.tensor(weight).dtype)
    _fill(layer, weight, bias)
    if isinstance(layer, SpikingRecurrent) and layer.bias is not None:
        weight, bias = _scaled(back, found)
        shift = found.shift if isinstance(found, Differing) else 0.0  # already in the first bias
        layer.recurrent_weight = nn.Parameter(torch.tensor(weight))
        layer.bias.data += torch.tensor(bias - shift).to(layer.bias)
    return layer


def _convolution(node: Any, options: dict[str, Any]) -> SpikingConv2d:
    outputs, inputs, *kernel = _sizes(node, 3 if type(node).__name__ == "Conv1d" else 4)
    stride, groups = _one(node, "stride"), int(node.groups)
    options = {"groups": groups, "dilation": _one(node, "dilation"), **options}
    padding: Any = node.padding.decode() if isinstance(node.padding, bytes) else node.padding
    named = isinstance(padding, str)
    if len(kernel) == 1:
        padding = padding if named else _one(node, "padding")
        return SpikingConv1d(inputs * groups, outputs, kernel[0], stride, padding, **options)
    padding = padding if named else tuple(map(int, np.broadcast_to(padding, 2)))
    return SpikingConv2d(inputs * groups, outputs, (kernel[0], kernel[1]), stride, padding, **options)


def _sizes(node: Any, axes: int) -> tuple[int, ...]:
    """The shape of a node's weights."""
    if node.weight.ndim != axes:
        raise ValueError(f"expected weights of {axes} dimensions, got {tuple(node.weight.shape)}")
    return tuple(node.weight.shape)


def _one(node: Any, field: str) -> int:
    """The value of a field that must be the same number for both axes."""
    values = np.unique(getattr(node, field))
    if values.size != 1:
        raise ValueError(f"expected the same {field} for both axes, got {getattr(node, field)}")
    return int(values[0])


def _bias(node: Any) -> Any:
    bias = getattr(node, "bias", None)
    return np.zeros(len(node.weight), node.weight.dtype) if bias is None else bias


def _fill(layer: Readout | SpikingLinear | SpikingConv2d, weight: Any, bias: Any) -> None:
    layer.weight = nn.Parameter(torch.tensor(weight))
    layer.bias = nn.Parameter(torch.tensor(bias, dtype=layer.weight.dtype))
