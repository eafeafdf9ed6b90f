"""Reads a trained layer as the constants that the nodes of NIR take. It may change the layer, so pass a copy."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import Any, cast

from torch import Tensor, nn

from neuro_engine.built_in import mark_engine_module
from neuro_engine.interop.convert_layers import PooledCurrent
from neuro_engine.interop.nir_neuron import Population
from neuro_engine.layers import (
    BatchNorm,
    Neurons,
    Norm,
    Operation,
    Readout,
    SpikingConv1d,
    SpikingLayer,
    SpikingRecurrent,
)
from neuro_engine.neuron import LIF


def read_weights(layer: SpikingLayer | Readout) -> tuple[Tensor, Tensor]:
    """The weights and the bias in evaluation mode, with the norm and a recurrent bias folded in."""
    if isinstance(layer, Readout):
        return layer.weight, layer.bias
    if isinstance(layer.norm, BatchNorm):
        layer.fold_norm()
    if layer.norm.on_current:
        raise ValueError(f"NIR export needs a weight norm or a batch norm, got {type(layer.norm).__name__}")
    weight, bias = layer.synapse_weights()
    bias = weight.new_zeros(len(layer.synapse.by_output(weight))) if bias is None else bias
    if isinstance(layer, SpikingRecurrent) and layer.recurrent_bias is not None:
        bias = bias + layer.recurrent_bias
    return weight, bias


def remove_pool(layer: SpikingLayer | Readout) -> nn.Module | None:
    """Take the pool between a layer's synapse and its neurons out of the layer, and return it."""
    if not (isinstance(layer, SpikingLayer) and isinstance(pooled := layer.norm, PooledCurrent)):
        return None
    layer.norm, layer.bias = pooled.norm or Norm(), pooled.bias
    return pooled.pool


def read_population(layer: SpikingLayer | Readout | Neurons) -> Population:
    """The layer's neurons. What they have learned becomes a constant."""
    is_analog = layer.analog_input and not isinstance(layer, Neurons)  # those take a current, not a synapse's input
    population = Population(layer.neuron, layer.surrogate, is_analog)
    if isinstance(layer, Readout) or (layer.leak is None and layer.threshold is None):
        return population
    leak, threshold = layer.leak, layer.threshold
    is_uniform = all(x is None or x.numel() == 1 for x in (leak, threshold))
    if is_uniform and 0 < (one_leak := layer.neuron.leak if leak is None else float(leak)) < 1:
        one_threshold = layer.neuron.threshold if threshold is None else float(threshold)
        return replace(population, neuron=_fix_neuron(layer.neuron, one_leak, one_threshold))
    return replace(population, leaks=_list_values(layer, leak), thresholds=_list_values(layer, threshold))


def _fix_neuron(neuron: LIF, leak: float, threshold: float) -> LIF:
    """The neuron with this leak and threshold, which it no longer learns."""
    neuron = replace(neuron, threshold=threshold)
    if neuron.reset_after_leak:
        neuron = replace(neuron, reset_by=neuron.drop / leak, reset_after_leak=False)
    gain = neuron.gain * (1 - leak) if neuron.decay_input else neuron.gain
    fixed = dict.fromkeys(("learn_leak", "learn_threshold", "leak_by_channel", "decay_input"), False)
    return replace(neuron, leak=leak, gain=gain, **fixed)  # type: ignore[arg-type]


def _list_values(layer: nn.Module, x: Tensor | None) -> Any:
    """Nested lists that broadcast to the shape of the layer's output. A Conv1d computes on maps of one row."""
    if x is None:
        return None
    return (x.squeeze(-2) if isinstance(layer, SpikingConv1d) and x.dim() > 1 else x).tolist()


@mark_engine_module
class Pool1d(nn.Module):
    """The two operations that the converter makes of a pool along one axis: `unfold`, and then `max` or `mean`."""

    def __init__(self, unfold: Operation, reduce: Operation) -> None:
        super().__init__()
        self.steps = nn.Sequential(unfold, reduce)
        self.is_max = reduce.method == "max"
        self.size: Any = unfold.arguments[1]
        self.stride = unfold.arguments[2]

    def forward(self, x: Tensor) -> Any:
        """Pool each time step."""
        return self.steps(x)


def join_pools(layers: Iterable[tuple[str, nn.Module]]) -> list[tuple[str, nn.Module]]:
    """The named layers of a chain, with a `Pool1d` for each such pair of operations."""
    joined: list[tuple[str, nn.Module]] = []
    for name, layer in layers:
        before: Any = joined[-1][1] if joined else None
        if _is_operation(before, "unfold") and _is_operation(layer, "max", "mean"):
            joined[-1] = name, Pool1d(before, cast("Operation", layer))
        else:
            joined.append((name, layer))
    return joined


def _is_operation(layer: object, *methods: str) -> bool:
    """Whether a layer calls one of these methods on the last axis."""
    return isinstance(layer, Operation) and layer.method in methods and layer.arguments[:1] == (-1,)
