"""Turns a trained ReLU network into a spiking one, whose firing rates approach its activations.

Each ReLU becomes integrate-and-fire neurons. One spike stands for a high percentile of the ReLU's outputs, which a soft
reset subtracts (Rueckauer et al. 2017). The neurons fire at half of it, so the number of spikes is rounded to the
nearest, not down (Deng and Gu 2021).
"""

from __future__ import annotations

import copy
import math
from functools import partial
from typing import Any

import torch
from torch import Tensor, nn

from neuro_engine.interop.convert_layers import SYNAPSES, convert_stateless
from neuro_engine.interop.convert_neurons import ConvertedNeurons
from neuro_engine.interop.recorded_graph import Node, TensorOrigin, TimeLayout, find_ancestors
from neuro_engine.interop.traced import build_network, record_forward
from neuro_engine.layer_names import prefix_errors
from neuro_engine.layers import BatchNorm, Operation, RateMaxPool2d, SpikingLayer
from neuro_engine.network import SpikingNetwork
from neuro_engine.neuron import LIF
from neuro_engine.surrogate import triangle

_PROPORTIONAL = (
    *("AvgPool2d", "Dropout", "Flatten", "GlobalAvgPool2d", "Identity", "MaxPool2d", "Unflatten"),
    *("flatten", "mean", "movedim", "mul", "narrow", "neg", "select", "sum", "transpose", "unflatten", "unfold"),
)
"""Layers and operations through which a factor on the input passes unchanged."""
_AFFINE = ("BatchNorm1d", "BatchNorm2d", "Concatenate", "add", "complement", "relu", *SYNAPSES)


def from_ann(module: nn.Module, batch: Tensor, *, percentile: float = 99.0, max_spikes: int = 1) -> SpikingNetwork:
    """Convert a trained network with ReLUs. It may have a forward method of its own.

    Args:
        module: the network. It is not changed.
        batch: some hundred training examples (B, ...), to calibrate the thresholds.
        percentile: of a ReLU's positive outputs, at which its neurons fire at every step. A lower one needs fewer
            time steps, a higher one comes closer to the network with many steps.
        max_spikes: most spikes of a neuron in one time step. With n, one step is about as exact as n steps.

    Returns:
        The network, in evaluation mode. It takes the same input at each step (`encoding.direct`), and returns the mean
        of its outputs over time (B, ...). A softmax at the end is left out.

    Raises:
        ValueError: if an argument is out of range, there is no ReLU, or a layer has no equal for firing rates.
    """
    if not 0 < percentile <= 100 or max_spikes < 1:
        raise ValueError(
            f"expected a percentile above 0 and up to 100, and max_spikes of at least 1, got {percentile} and "
            f"{max_spikes}"
        )
    module = copy.deepcopy(module).eval()
    recorded, output, steps = record_forward(module, lambda part: None, batch[:2])
    if steps > 1:
        raise ValueError("cannot convert a network with time steps: use slices, not single positions, of its input")
    last = output.node
    if last and _node_type(recorded[last]) in ("softmax", "log_softmax"):
        (last,) = recorded[last].inputs
    nodes, mean = (
        {name: recorded[name] for name in find_ancestors(last, recorded)},
        TensorOrigin(last, TimeLayout.MEAN, 1),
    )
    spiking = _SpikingGraphBuilder(_activation_peaks(nodes, mean, batch, percentile), max_spikes)
    for name, node in nodes.items():
        with prefix_errors(name):
            spiking.visit(name, node)
    network = build_network(
        spiking.nodes, spiking.neurons.get, TensorOrigin(spiking.unscale(last), TimeLayout.MEAN, 1), 1
    )
    for _, layer in network.engine_layers():
        if isinstance(layer, SpikingLayer) and isinstance(layer.norm, BatchNorm):
            layer.fold_norm()
    network.layers.follow(True)
    return network.eval()


def _node_type(node: Node) -> str:
    part = node.part
    return part if isinstance(part, str) else part.method if isinstance(part, Operation) else type(part).__name__


@torch.no_grad()
def _activation_peaks(
    nodes: dict[str, Node], output: TensorOrigin, batch: Tensor, percentile: float
) -> dict[str, float]:
    """The percentile of each ReLU's positive outputs; 1.0 if it has none."""
    peaks: dict[str, float] = {}

    def observe(name: str, relu: nn.Module, inputs: object, y: Tensor) -> None:
        if not y.isfinite().all():
            raise ValueError(f"{name}: the activations contain NaN or infinity; check the batch")
        active = y[y > 0]
        peaks[name] = float(active.kthvalue(math.ceil(len(active) * percentile / 100)).values) if len(active) else 1.0

    for name, node in nodes.items():
        if isinstance(node.part, Operation) and node.part.method == "relu":
            node.part.register_forward_hook(partial(observe, name))
    build_network(nodes, lambda part: None, output, 1).eval()(batch[None])
    if not peaks:
        raise ValueError("the network has no ReLUs; other activations cannot be converted to firing rates")
    return peaks


class _SpikingGraphBuilder:
    """The nodes of the spiking network. What a spike stands for becomes part of the next weights."""

    def __init__(self, peaks: dict[str, float], max_spikes: int) -> None:
        self.nodes: dict[str, Node] = {}
        self.neurons: dict[nn.Module, ConvertedNeurons] = {}
        self._peaks, self._max_spikes = peaks, max_spikes
        self._units: dict[str, float] = {}  # activation for an output of 1, for the nodes that depend on spikes

    def visit(self, name: str, node: Node) -> None:
        kind, inputs, unit = _node_type(node), node.inputs, 1.0
        part: Any = node.part
        if kind != "relu" and not any(source in self._units for source in inputs):
            self.nodes[name] = node
            return
        if kind in _PROPORTIONAL:
            unit = self._units[inputs[0]]
        elif kind in SYNAPSES:
            part = copy.deepcopy(part)
            part.weight.data *= self._units[inputs[0]]
        elif kind in _AFFINE:
            inputs = tuple(map(self.unscale, inputs))
        else:
            raise ValueError(f"cannot convert {kind} to firing rates; use only linear layers, ReLUs and 2D pools")
        if kind == "MaxPool2d":
            pool: Any = convert_stateless(part)
            part = RateMaxPool2d(pool.kernel_size, pool.stride, pool.padding)
        if kind == "relu":
            unit = self._peaks[name] / self._max_spikes
            neuron = LIF(1.0, threshold=unit / 2, reset="soft", reset_by=unit, max_spikes=self._max_spikes)
            self.neurons[part] = ConvertedNeurons(neuron, triangle(unit))
        self.nodes[name], self._units[name] = Node(part, inputs), unit

    def unscale(self, name: str) -> str:
        """A node whose mean output is the activation of the node `name`."""
        if self._units.get(name, 1.0) == 1.0:
            return name
        self.nodes[f"{name}_scaled"] = Node(Operation("mul", self._units[name]), (name,))
        return f"{name}_scaled"
