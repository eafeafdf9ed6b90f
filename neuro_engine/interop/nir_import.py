"""Converts a NIR graph to a network. `neuro_engine.nir_io` exports `from_nir` as well."""

from __future__ import annotations

import copy
import math
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any

import numpy as np
import torch
from torch import Tensor, nn

from neuro_engine.interop.nir_defaults import choose_dt, choose_reset
from neuro_engine.interop.nir_graph import (
    add_missing_ports,
    check_shapes,
    feature_shape,
    find_back_edges,
    nodes_of_type,
)
from neuro_engine.interop.nir_heterogeneous import HeterogeneousNeurons, is_heterogeneous, read_heterogeneous
from neuro_engine.interop.nir_layers import (
    build_neuron_layer,
    build_neurons,
    build_readout,
    build_spiking_layer,
    convert_stateless,
)
from neuro_engine.interop.nir_neuron import (
    FIRING,
    SILENT,
    Population,
    Reset,
    from_node,
    is_foreign,
    restore_analog_inputs,
)
from neuro_engine.interop.nir_wiring import inline_subgraphs, read_wiring
from neuro_engine.layer_names import prefix_errors
from neuro_engine.layers import (
    Chain,
    Concatenate,
    Current,
    Flatten,
    Graph,
    Loop,
    Operation,
    OverTime,
    Readout,
    Unflatten,
)
from neuro_engine.network import SpikingNetwork
from neuro_engine.neuron import LIF

if TYPE_CHECKING:
    import nir

OVER_TIME = "over_time"
"""The key of a graph's metadata that says how the network reduces its output over time, see `OverTime`."""
_LINEAR = ("Linear", "Affine")
_SYNAPSES = (*_LINEAR, "Conv1d", "Conv2d")


def from_nir(
    graph: nir.NIRGraph, dt: float | None = None, *, reset: Reset | None = None, analog_input: bool = False
) -> SpikingNetwork:
    """Convert a NIR graph to a network. Its layers have `norm="none"` and the names of the synapse nodes.

    A linear node at the end of the graph, alone or with an integrator, becomes a `Readout`, whose output is the mean
    over time. If a node feeds several others, the whole graph becomes one layer with the name "graph". For several
    inputs, call the network with `convert.join_inputs`. Several outputs come flat and behind each other (T, B, F). Both
    are in the order of their names.

    Args:
        graph: the graph. It may have nested graphs and loops.
        dt: duration of a time step in seconds. None means 0.1 ms, or 1 if all neurons are IF with r = 1.
        reset: what a spike does to the membrane of neurons that `to_nir` did not write: "hard", "soft", "none", or
            "subtract" for snnTorch's reset, after the leak. None means "hard".
        analog_input: True if the network's input is analog values, not spikes.

    Raises:
        ValueError: if there is no layer for a node or its connections; the message names the node.
    """
    importer = _Importer(graph, dt, reset)
    for name in importer.order:
        with prefix_errors(name):
            importer.visit(name)
    network = importer.network()
    if how := (getattr(graph, "metadata", None) or {}).get(OVER_TIME):
        network = _reduce_time(network, how)
    if analog_input:
        network.layers.follow(True)
    return network


def _reduce_time(network: SpikingNetwork, how: Any) -> SpikingNetwork:
    """The network with the last step that its export could only name."""
    for readout in (layer for layer in network.modules() if isinstance(layer, Readout)):
        readout.mean = False
    layers = {name: layer for name, layer in network.layers.items() if not isinstance(layer, OverTime)}
    return SpikingNetwork({**layers, f"{how}_over_time": OverTime(how)})


class _Importer:
    """Builds the layers node by node, and stores which layers feed each of them."""

    def __init__(self, graph: Any, dt: float | None, reset: Reset | None) -> None:
        nodes, edges = add_missing_ports(*inline_subgraphs(restore_analog_inputs(graph), graph.edges))
        self.nodes = {name: _with_arrays(node) for name, node in nodes.items()}
        self.dt, self.reset = choose_dt(self.nodes) if dt is None else dt, reset or choose_reset(self.nodes)
        self.recurrent = {neurons: synapse for synapse, neurons in self._find_loops(edges)}
        back = set(self.recurrent.values())
        nodes = {name: node for name, node in nodes.items() if name not in back}
        edges = [edge for edge in edges if not back.intersection(edge)]
        self.late = find_back_edges(nodes, edges)
        order, self.before, self.after = read_wiring(nodes, [edge for edge in edges if edge not in self.late])
        for source, target in self.late:
            self.before[target].append(source)
            self.after[source].append(target)
        self.inputs, self.outputs = nodes_of_type(nodes, "Input"), nodes_of_type(nodes, "Output")
        if not (self.inputs and self.outputs):
            raise ValueError(
                f"{next(iter(nodes), 'graph')}: the graph lacks an Input or an Output; its nodes are {list(nodes)}"
            )
        self.order = [name for name in order if name not in self.outputs] + self.outputs
        self.layers: dict[str, nn.Module] = {}
        self.sources: dict[str, list[str]] = {}
        self._layer_of: dict[str, str] = {}

    def network(self) -> SpikingNetwork:
        """The network, after all nodes were visited."""
        if len(self.outputs) > 1:
            self.layers[":outputs"], self.sources[":outputs"] = Concatenate(), self.outputs
        layers, sources = (
            self.layers,
            {key: [self._layer_of[s] for s in inputs] for key, inputs in self.sources.items()},
        )
        if self.late:
            shapes = {self._layer_of[source]: feature_shape(self.nodes[source]) for source, _ in self.late}
            readouts = [layer for layer in layers.values() if isinstance(layer, Readout)]
            for layer in readouts:
                layer.mean = False
            network = SpikingNetwork(
                {"graph": Loop(layers, sources, shapes), **({"mean": OverTime()} if readouts else {})}
            )
        elif all(inputs == [source] for inputs, source in zip(sources.values(), ["", *layers], strict=False)):
            network = SpikingNetwork({name: m for name, m in layers.items() if not isinstance(m, nn.Identity)})
        else:
            network = SpikingNetwork({"graph": Graph(layers, sources)})
        sizes = [self.shape(name) for name in self.inputs]
        check_shapes(network, layers, sizes[0] if len(sizes) == 1 else [sum(map(math.prod, sizes))])
        return network

    def shape(self, name: str) -> tuple[int, ...]:
        """The shape of an input. The weights of a linear node after it count more than what the node says."""
        linear = [self.nodes[after] for after in self.after[name] if self.kind(after) in _LINEAR]
        return linear[0].weight.shape[-1:] if linear else feature_shape(self.nodes[name])

    def input(self, name: str) -> None:
        """Add the layer that takes one of several inputs from the network's input."""
        self._layer_of[name] = self._layer_of[""] = ""
        if len(self.inputs) > 1:
            *sizes, size = (math.prod(self.shape(other)) for other in self.inputs[: self.inputs.index(name) + 1])
            self.before[name].append("")
            part = Operation("narrow", -1, sum(sizes), size)
            self.add_layer(name, Chain({"part": part, "shape": Unflatten(self.shape(name))}), name)

    def kind(self, name: str) -> str:
        return type(self.nodes[name]).__name__

    def visit(self, name: str) -> None:
        """Add the layer of a node. Its sources must have been visited before."""
        node, kind = self.nodes[name], self.kind(name)
        if kind == "Input":
            self.input(name)
        elif kind == "Output":
            self.add_layer(name, Flatten() if len(self.outputs) > 1 else nn.Identity(), name)
        elif kind in (*FIRING, *SILENT):
            self.add_neurons(name)
        elif kind in _SYNAPSES:
            if kind in _LINEAR and self.is_output(name):
                integrators = Population(LIF(leak=0.0, reset="none"))
                self.add_layer(name, build_readout(node, integrators), name)
            elif not self.feeds_neurons(name):
                self.add_layer(name, Current(build_spiking_layer(node, Population(LIF()))), name)
        else:
            self.add_layer(name, convert_stateless(node, self.dt), name)

    def add_layer(self, name: str, layer: nn.Module, node: str) -> None:
        """Add a layer whose first node is `name` and whose last node is `node`."""
        key = name.replace(".", "_")
        if key in self.layers:
            raise ValueError(f"two nodes are named {key!r} after dots are replaced by _: rename one of them")
        self.layers[key], self._layer_of[node] = layer, key
        self.sources[key] = self.before[name]
        if not self.sources[key]:
            raise ValueError("this node has no input; add an edge to it, or remove it")

    def feeds_neurons(self, name: str) -> bool:
        """Whether a synapse and the neurons after it are one layer."""
        after = self.after[name]
        return len(after) == 1 and self.kind(after[0]) in (*FIRING, *SILENT) and self.before[after[0]] == [name]

    def is_output(self, name: str) -> bool:
        """Whether a node's output is all that the graph returns, or is added only to those of its like."""
        if len(self.outputs) > 1 or self.after[name] != self.outputs:
            return False
        others = self.before[self.outputs[0]]
        return others == [name] or all(self._reads_out(s) and self.after[s] == self.outputs for s in others)

    def _reads_out(self, name: str) -> bool:
        """Whether a node is linear, or equal integrators after a linear node."""
        if self.kind(name) not in SILENT or is_heterogeneous(self.nodes[name]):
            return self.kind(name) in _LINEAR
        return all(self.kind(source) in _LINEAR and self.feeds_neurons(source) for source in self.before[name])

    def add_neurons(self, name: str) -> None:
        """Add neurons, together with the synapse before them if nothing else takes its output."""
        node, before, fires = self.nodes[name], self.before[name], self.kind(name) in FIRING
        read = read_heterogeneous if is_heterogeneous(node) and is_foreign(node) else from_node
        population: Population | HeterogeneousNeurons = read(node, self.dt, self.reset)
        back = self.nodes.get(self.recurrent.get(name, ""))
        synapse = before[0] if len(before) == 1 and self.kind(before[0]) in _SYNAPSES else ""
        if not synapse or not self.feeds_neurons(synapse):
            self.add_layer(name, build_neuron_layer(population, np.asarray(node.r), fires=fires), name)
            return
        with prefix_errors(synapse):
            part, linear = self.nodes[synapse], self.kind(synapse) in _LINEAR
            if fires:
                self.add_layer(synapse, build_spiking_layer(part, population, back), name)
            elif linear and self.is_output(name) and not population.neuron.learn_leak:
                self.add_layer(synapse, build_readout(part, population), name)
            else:
                self.add_layer(synapse, Current(build_spiking_layer(part, population)), synapse)
        if not fires and name not in self._layer_of:
            self.add_layer(name, build_neurons(population, part.weight[0], fires=False), name)

    def _find_loops(self, edges: Sequence[tuple[str, str]]) -> Iterator[tuple[str, str]]:
        """The synapses that only lead from neurons back to them, and these neurons, if they make one layer."""
        for name in self.nodes:
            sources, targets = [s for s, t in edges if t == name], [t for s, t in edges if s == name]
            is_loop = self.kind(name) in _LINEAR and len(sources) == 1 and sources == targets
            if is_loop and sources[0] in self.nodes and self.kind(sources[0]) in FIRING:
                inputs = [s for s, t in edges if t == sources[0] and s != name and s in self.nodes]
                if (
                    len(inputs) == 1
                    and self.kind(inputs[0]) in _LINEAR
                    and [t for s, t in edges if s == inputs[0]] == sources
                ):
                    yield name, sources[0]


def _with_arrays(node: Any) -> Any:
    """A copy of the node with arrays instead of torch tensors, which several libraries write, and real weights."""
    arrays = {
        field: (value.float() if value.dtype == torch.bfloat16 else value).detach().cpu().numpy()
        for field, value in vars(node).items()
        if isinstance(value, Tensor)
    }
    weight = arrays.get("weight", getattr(node, "weight", None))
    if weight is not None and weight.dtype.kind != "f":
        arrays["weight"] = weight.astype(np.float32)
    if not arrays:
        return node
    copied = copy.copy(node)
    vars(copied).update(arrays)
    return copied
