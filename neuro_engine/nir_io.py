"""Convert networks to and from NIR, the Neuromorphic Intermediate Representation (Pedersen et al. 2024).

It needs the extra `interop`. A network that is converted to NIR and back is the same, bit for bit.
`docs/engine.md` lists what can be converted. `neuro_engine.interop.nir_neuron` explains how neurons
with discrete time steps become neurons in continuous time.

| layer or neuron | node |
|---|---|
| `SpikingLinear`, `Readout`, `SpikingConv1d`, `SpikingConv2d` | Affine, Conv1d or Conv2d, then neurons |
| `LIF` with a leak below 1, with a leak of 1, with a `synapse_leak` | LIF, IF, CubaLIF |
| neurons that never fire | LI, or I if the leak is 1 |
| `AvgPool2d`, `SumPool2d`, `Flatten` | the node of that name |
| `Residual` that adds, `BinaryResidual`, `Graph` | several edges to a node |
| `Concatenate` of flat features in a `Graph` | a Linear for each input, which moves it to its place |
| `SpikingRecurrent`, `Loop`, `Scale`, `Delay` (only read) | loops, Scale, Delay |

snnTorch reads a graph only if its leaks are below 1, and needs `start_dim = 1` in its `Flatten` for batches.
SpikingJelly needs nir 1.0.7 or newer. nir 1.0.8 reports a wrong shape for a Conv2d in a file, if it has groups or its
kernel is not square: read it with `nir.read(path, type_check=False)`.
"""

from __future__ import annotations

import copy
import logging
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import numpy as np
import torch
from torch import Tensor, nn

from neuro_engine.engines.storage import widen
from neuro_engine.extras import install_command
from neuro_engine.interop.nir_import import from_nir
from neuro_engine.interop.nir_neuron import (
    DT,
    FIRING,
    USUAL_RESET,
    Population,
    check_neuron,
    mark_analog_input,
    to_node,
)
from neuro_engine.layer_names import iter_children, prefix_errors
from neuro_engine.layers import (
    AvgPool2d,
    BatchNorm,
    BinaryResidual,
    Chain,
    Concatenate,
    Current,
    Delay,
    Dropout,
    Flatten,
    GlobalAvgPool2d,
    Graph,
    Loop,
    MaxPool2d,
    Neurons,
    Readout,
    Residual,
    Scale,
    SpikingConv1d,
    SpikingLayer,
    SpikingRecurrent,
    SumPool2d,
)
from neuro_engine.network import SpikingNetwork
from neuro_engine.neuron import LIF
from neuro_engine.padded_synapse import PaddedConvSynapse
from neuro_engine.synapse import ConvSynapse, LinearSynapse

if TYPE_CHECKING:
    import nir

__all__ = ["DT", "from_nir", "to_nir"]
_LOG = logging.getLogger(__name__)
_KNOWN_FORWARDS = (SpikingLayer.forward, SpikingConv1d.forward, SpikingRecurrent.forward, Readout.forward)


def _import_nir() -> Any:
    try:
        import nir
    except ImportError:
        raise ImportError(f"the package nir is not installed: run {install_command('interop')}") from None
    return nir


@torch.no_grad()
def to_nir(network: SpikingNetwork, input_shape: Sequence[int], dt: float = DT) -> nir.NIRGraph:
    """Convert a network, as it runs in evaluation mode, to a NIR graph.

    Each layer becomes two nodes: a synapse with the layer's name, in which _ replaces dots, and a neuron NAME_neuron.
    A readout without a leak is only a synapse. The norm is folded into the weights. Dropout is left out. A max pool of
    spikes becomes an average pool, and neurons that fire at any input. The layer after a residual block has edges from
    both of its branches. The log has a warning if other libraries would reset the neurons differently.

    Args:
        network: the network. It is not changed.
        input_shape: shape of one sample at one time step: (C, H, W) or (I,).
        dt: duration of a time step in seconds.

    Raises:
        ImportError: if the package nir is not installed.
        ValueError: if NIR has no node for a layer, a connection or a neuron.
    """
    check_neurons(network)
    frozen = copy.deepcopy(network).eval()
    frozen.set_precision("fp32")
    like = widen(next(iter(frozen.parameters()), torch.zeros(())))
    frozen.to(like.dtype)  # half precision cannot hold the time constants
    exporter = _Exporter(dt, tuple(input_shape), like.cpu().numpy().dtype)
    y, last = exporter.layer("", frozen.layers, like.new_zeros(1, 1, *input_shape), ["input"])
    of_steps = y.dim() > 2  # a readout returns the mean over time (B, O)
    exporter.add("output", exporter.nir.Output({"output": np.array(y.shape[1 + of_steps :])}), last)
    for reset in sorted(exporter.lost_resets):
        _LOG.warning(
            "NIR has no field for the neurons' reset %r: only NeuroFed reads it from the metadata. Other libraries set "
            "the membrane to 0 and get other spikes; set the reset there after the import",
            reset,
        )
    return exporter.nir.NIRGraph(exporter.nodes, exporter.edges)


def check_neurons(network: SpikingNetwork) -> None:
    """Raise a ValueError if NIR lacks a layer's neurons. No change to the other layers could make up for that."""
    for name, layer in network.engine_layers():
        with prefix_errors(name):
            check_neuron(layer.neuron)


class _Exporter:
    """Collects nodes and edges. The layers run once on zeros, to find the shapes of their outputs."""

    def __init__(self, dt: float, input_shape: tuple[int, ...], dtype: np.dtype[Any]) -> None:
        self.nir, self.dt, self.dtype = _import_nir(), dt, dtype
        self.nodes: dict[str, Any] = {"input": self.nir.Input({"input": np.array(input_shape)})}
        self.edges: list[tuple[str, str]] = []
        self.lost_resets: set[str] = set()

    def add(self, name: str, node: Any, sources: Sequence[str]) -> list[str]:
        key = name.replace(".", "_")
        if key in self.nodes:
            raise ValueError(
                f"two nodes are named {key!r} after dots are replaced by _: rename a layer ('input' and 'output' are "
                f"taken)"
            )
        self.nodes[key] = node
        self.edges += [(source, key) for source in sources]
        return [key]

    def merge_repeats(self, name: str, x: Tensor, sources: list[str]) -> list[str]:
        """Nodes with the same sum, each shaped like `x`. NIR forbids double edges, so a repeated one is scaled."""
        shape = x.shape[2:] if x.dim() > 2 else x.shape[1:]
        merged = []
        for source, count in Counter(sources).items():
            if count == 1:
                merged.append(source)
            else:
                scale = self.nir.Scale(np.full(shape, count, self.dtype))
                merged += self.add(f"{name}.{count}x.{source}", scale, [source])
        return merged

    def layer(self, name: str, layer: nn.Module, x: Tensor, sources: list[str]) -> tuple[Tensor, list[str]]:
        """Add a layer whose input is the sum of `sources`. Returns its output, and the nodes that sum up to it."""
        if isinstance(layer, nn.Identity | Dropout):
            return x, sources
        if isinstance(layer, Chain | nn.Sequential):
            for key, inner in iter_children(layer):
                x, sources = self.layer(f"{name}.{key}" if name else key, inner, x, sources)
            return x, sources
        if isinstance(layer, Residual):
            if layer.connect != "add":
                raise ValueError(f"{name}: NIR only has residual blocks with connect='add', got {layer.connect!r}")
            a, body = self.layer(f"{name}.body", layer.body, x, sources)
            s, shortcut = self.layer(f"{name}.shortcut", layer.shortcut, x, sources)
            return a + s, self.merge_repeats(name, a, body + shortcut)
        if isinstance(layer, BinaryResidual):
            return self.add_binary_block(name, layer, x, sources)
        if isinstance(layer, Graph) and not isinstance(layer, Loop):
            return self.graph(name, layer, x, sources)
        with prefix_errors(name):
            return self.add_leaf(name, layer, x, sources)

    def add_binary_block(
        self, name: str, block: BinaryResidual, x: Tensor, sources: list[str]
    ) -> tuple[Tensor, list[str]]:
        """Add the layers of a block whose last neurons have edges from both branches."""
        *first_layers, (last_key, last) = block.body.items()
        inner, body, shortcut = x, sources, sources
        for key, layer in first_layers:
            inner, body = self.layer(f"{name}.{key}", layer, inner, body)
        with prefix_errors(name):
            if type(last).forward not in _KNOWN_FORWARDS:
                raise ValueError(f"NIR has no node for {type(last).__name__}, which has a forward method of its own")
            y = block(x)
            body = self.add(f"{name}.{last_key}", self.synapse(last, inner), body)
            if block.shortcut is not None:
                shortcut = self.add(f"{name}.shortcut", self.synapse(block.shortcut, x), sources)
            return y, self.add(f"{name}.{last_key}.neuron", self.neuron(last, y.shape[2:]), body + shortcut)

    def graph(self, name: str, graph: Graph, x: Tensor, sources: list[str]) -> tuple[Tensor, list[str]]:
        """Add the layers of a graph. Each takes the sum of its sources, as in NIR."""
        outputs = {"": (x, sources)}
        for key, layer in graph.layers.items():
            inputs = [outputs[source] for source in graph.sources[key]]
            if isinstance(layer, Concatenate):
                last = outputs[key] = self.concatenate(f"{name}.{key}", layer, inputs)
                continue
            total, nodes = sum(y for y, _ in inputs[1:]) + inputs[0][0], [node for _, part in inputs for node in part]
            nodes = self.merge_repeats(f"{name}.{key}", total, nodes)
            last = outputs[key] = self.layer(f"{name}.{key}", layer, total, nodes)
        return last

    def concatenate(
        self, name: str, layer: Concatenate, inputs: list[tuple[Tensor, list[str]]]
    ) -> tuple[Tensor, list[str]]:
        """NIR can only add. So a matrix of zeros and ones moves each input to its place among all features."""
        y = layer(*(x for x, _ in inputs))
        if y.dim() != 3 or layer.dim not in (2, -1):
            raise ValueError(f"{name}: NIR export can concatenate only flat features: put a Flatten before each input")
        nodes, first = [], 0
        for number, (x, sources) in enumerate(inputs, 1):
            placement = np.eye(y.shape[2], x.shape[2], -first, self.dtype)
            nodes += self.add(f"{name}.{number}", self.nir.Linear(placement), sources)
            first += x.shape[2]
        return y, nodes

    def add_leaf(self, name: str, layer: nn.Module, x: Tensor, sources: list[str]) -> tuple[Tensor, list[str]]:
        """Add a layer that contains no other layers."""
        if isinstance(layer, SpikingLayer | Readout):
            return self.add_engine_layer(name, layer, x, sources)
        if type(layer) is MaxPool2d:
            return self.add_max_pool(name, layer, x, sources)
        if isinstance(layer, Current):
            return layer(x), self.add(name, self.synapse(layer.layer, x), sources)
        if type(layer) is Neurons:
            return layer(x), self.add(name, self.neuron(layer, x.shape[2:]), sources)
        if isinstance(layer, GlobalAvgPool2d):
            window = np.array(x.shape[3:])
            sources = self.add(f"{name}.mean", self.nir.AvgPool2d(window, window, np.zeros(2, int)), sources)
            if layer.keepdim:
                return layer(x), sources
            node = self.nir.Flatten({"input": np.array((x.shape[2], 1, 1))}, 0, -1)
        elif isinstance(layer, Flatten):
            node = self.nir.Flatten({"input": np.array(x.shape[2:])}, 0, -1)
        elif isinstance(layer, AvgPool2d | SumPool2d):
            sizes = (np.array([size] * 2) for size in (layer.kernel_size, layer.stride, layer.padding))
            node = (self.nir.AvgPool2d if isinstance(layer, AvgPool2d) else self.nir.SumPool2d)(*sizes)
        elif isinstance(layer, Loop | Scale | Delay):
            raise ValueError(f"NIR export does not support {type(layer).__name__}; only the import has such layers")
        else:
            raise ValueError(
                f"NIR has no node for {type(layer).__name__}: use pools, flattening, linear and convolutional layers, "
                f"and readouts"
            )
        return layer(x), self.add(name, node, sources)

    def add_engine_layer(
        self, name: str, layer: SpikingLayer | Readout, x: Tensor, sources: list[str]
    ) -> tuple[Tensor, list[str]]:
        """Add a synapse and its neurons. Integrators without a leak change nothing, and several readers lack them."""
        if type(layer).forward not in _KNOWN_FORWARDS:
            raise ValueError(f"NIR has no node for {type(layer).__name__}, which has a forward method of its own")
        y, synapse = layer(x), self.synapse(layer, x)
        if isinstance(layer, Readout) and not layer.neuron.leak:
            if layer.analog_input:
                mark_analog_input(synapse)
            return y, self.add(name, synapse, sources)
        neuron = self.neuron(layer, y.shape[2:] if layer.surrogate else y.shape[-1:])
        return y, self.add(f"{name}.neuron", neuron, self.add(name, synapse, sources))

    def add_max_pool(self, name: str, pool: MaxPool2d, x: Tensor, sources: list[str]) -> tuple[Tensor, list[str]]:
        """The maximum of spikes is an OR. Neurons that each input makes fire and reset never have a membrane left."""
        if len(sources) > 1 or type(self.nodes[sources[0]]).__name__ not in FIRING:
            raise ValueError(
                "NIR has no node for MaxPool2d, and neurons can replace it only directly after spiking neurons: use an "
                "average pool"
            )
        y, neurons = pool(x), Neurons(LIF(threshold=0.5 / pool.kernel_size**2))
        _, means = self.add_leaf(name, AvgPool2d(pool.kernel_size, pool.stride, pool.padding), x, sources)
        return y, self.add(f"{name}.neuron", self.neuron(neurons, y.shape[2:]), means)

    def synapse(self, layer: SpikingLayer | Readout, x: Tensor) -> Any:
        if isinstance(layer, SpikingRecurrent) or not isinstance(layer.synapse, LinearSynapse | ConvSynapse):
            raise ValueError(f"NIR export needs a linear or convolutional layer, got {type(layer).__name__}")
        weight, bias = (p.detach().cpu().numpy().copy() for p in _effective_weights(layer))
        if isinstance(layer.synapse, LinearSynapse):
            return self.nir.Affine(weight, bias)
        conv = layer.synapse
        left, right, top, bottom = conv.margins if isinstance(conv, PaddedConvSynapse) else [conv.padding] * 4
        if (left, top) != (right, bottom):
            raise ValueError("NIR export needs the same padding at opposite borders: use a kernel of odd size")
        rest = conv.dilation, conv.groups, bias
        if isinstance(layer, SpikingConv1d):
            node = self.nir.Conv1d(x.shape[3], weight[:, :, 0], conv.stride, left, *rest)
        else:
            node = self.nir.Conv2d(tuple(x.shape[3:]), weight, conv.stride, (top, left), *rest)
        if weight.shape[2] != weight.shape[3]:  # nir takes the kernel for square
            node.output_type = {"output": np.array(layer(x).shape[2:])}
        node.input_type = {"input": np.array(x.shape[2:])}  # nir would set the channels of one group
        return node

    def neuron(self, layer: SpikingLayer | Readout | Neurons, shape: Sequence[int]) -> Any:
        population = Population(_freeze_neuron(layer), layer.surrogate, layer.analog_input)
        node = to_node(self.nir, population, tuple(shape), self.dtype, self.dt)
        neuron = population.neuron
        reset = "subtract" if neuron.reset == "soft" and neuron.drop != neuron.threshold else neuron.reset
        if layer.surrogate and reset != USUAL_RESET:
            self.lost_resets.add(reset)
        return node


def _effective_weights(layer: SpikingLayer | Readout) -> tuple[Tensor, Tensor]:
    """The weights and the bias in evaluation mode, with the norm folded in."""
    if isinstance(layer, Readout):
        return layer.weight, layer.bias
    if isinstance(layer.norm, BatchNorm):
        layer.fold_norm()
    if layer.norm.on_current:
        raise ValueError(f"NIR export needs a weight norm or a batch norm, got {type(layer.norm).__name__}")
    weight, bias = layer.synapse_weights()
    return weight, weight.new_zeros(len(layer.synapse.by_output(weight))) if bias is None else bias


def _freeze_neuron(layer: SpikingLayer | Readout | Neurons) -> LIF:
    """The neuron, with its learned leak as a constant."""
    if layer.neuron.learn_threshold:
        raise ValueError("NIR export needs a fixed threshold, got a learned one")
    leak = None if isinstance(layer, Readout) else layer.leak
    if leak is None:
        return layer.neuron
    if leak.numel() > 1:
        raise ValueError("NIR export needs one leak for all neurons of a layer, got one for each channel")
    neuron = layer.neuron
    if neuron.reset_after_leak:
        neuron = replace(neuron, reset_by=neuron.drop / float(leak), reset_after_leak=False)
    gain = float(neuron.gain * (1 - leak)) if neuron.decay_input else neuron.gain
    return replace(neuron, leak=float(leak), gain=gain, learn_leak=False, decay_input=False)
