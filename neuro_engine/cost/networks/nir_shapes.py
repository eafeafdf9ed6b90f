"""The shapes of a NIR graph, without building its network.

Nodes are recognised by the names of their types, so neither nir nor torch is needed. `nir.read(path)` returns such a
graph.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

from neuro_engine.cost.networks.shape import NetworkShape
from neuro_engine.cost.networks.window import Window
from neuro_engine.geometry import Geometry
from neuro_engine.interop.nir_wiring import Wiring, inline_subgraphs, read_wiring
from neuro_engine.layer_names import prefix_errors
from neuro_engine.nesting import parse_json

_FIRING_KINDS, _INTEGRATING_KINDS = ("LIF", "IF", "CubaLIF"), ("LI", "I")
_SYNAPSE_KINDS = ("Linear", "Affine", "Conv2d")
_METADATA_KEY = "neurofed"


class _NodeOutput(NamedTuple):
    """The output of a node."""

    shape: tuple[int, ...]
    sources: tuple[str, ...]
    values: bool


def shape_from_nir(
    graph: Any, steps: int, *, name: str = "nir", analog_input: bool = False, static: bool = False
) -> NetworkShape:
    """The shape of a NIR graph. Layers have the names of the synapse nodes. Norms are part of the weights.

    Args:
        graph: a graph of the nodes Input, Output, Linear, Affine, Conv2d, AvgPool2d, SumPool2d, Flatten, IF, LIF,
            CubaLIF, I, LI, Scale, also with nested graphs.
        steps: time steps of a sample. A NIR graph does not contain them.
        name: the network's name.
        analog_input: True if the network's input is analog values, not spikes.
        static: True if the network's input is the same in every time step.

    Raises:
        ValueError: if there is no layer for a node or its connections; the message names the node.
    """
    nodes, edges = inline_subgraphs(graph.nodes, graph.edges)
    reader = _GraphReader(nodes, read_wiring(nodes, edges), steps, analog_input, static)
    for node in reader.wiring.order:
        with prefix_errors(node):
            reader.visit(node)
    return NetworkShape(
        name, reader.layers, "none", frozenset(reader.values), frozenset(reader.readouts), reader.windows,
        f"{name}, from NIR", "read: its graph",
    )  # fmt: skip


@dataclass
class _GraphReader:
    """Visits the nodes in an order in which they can run."""

    nodes: Mapping[str, Any]
    wiring: Wiring
    steps: int
    analog_input: bool
    static: bool
    layers: dict[str, Geometry] = field(default_factory=dict)
    windows: dict[str, Window] = field(default_factory=dict)
    values: set[str] = field(default_factory=set)
    readouts: set[str] = field(default_factory=set)
    _outputs: dict[str, _NodeOutput] = field(default_factory=dict)

    def kind(self, name: str) -> str:
        return type(self.nodes[name]).__name__

    def visit(self, name: str) -> None:
        """Store the output of a node. Its sources must have been visited before."""
        node, kind = self.nodes[name], self.kind(name)
        if kind == "Input":
            self._outputs[name] = _NodeOutput(_to_integers(node.input_type["input"]), (), self.analog_input)
            return
        flow = self._sum_inputs(name)
        if kind in ("Linear", "Affine"):
            outputs, inputs = _to_integers(node.weight.shape)
            if flow.shape[-1:] != (inputs,):
                raise ValueError(f"expected an input of {inputs} features, got the shape {flow.shape}")
            flow = self._add_layer(name, flow, (outputs,), Geometry(inputs, outputs), Window())
        elif kind == "Conv2d":
            flow = self._add_convolution(name, node, flow)
        elif kind in ("AvgPool2d", "SumPool2d"):
            windows = zip(flow.shape[1:], _to_pair(node.kernel_size), _to_pair(node.stride), strict=True)
            sides = tuple((side - kernel) // stride + 1 for side, kernel, stride in windows)
            flow = _NodeOutput((flow.shape[0], *sides), flow.sources, values=True)
        elif kind == "Flatten":
            flow = flow._replace(shape=(math.prod(flow.shape),))
        elif kind in _FIRING_KINDS:
            flow = _NodeOutput(flow.shape, self._list_synapses_before(name) or flow.sources, values=False)
        elif kind in (*_INTEGRATING_KINDS, "Scale"):
            flow = flow._replace(values=True)
        elif kind != "Output":
            raise ValueError(f"there is no layer for a node of type {kind}")
        self._outputs[name] = flow

    def _list_synapses_before(self, name: str) -> tuple[str, ...]:
        """The layers that these neurons belong to. A shortcut without weights ends in them."""
        synapses = [source for source in self.wiring.before[name] if self.kind(source) in _SYNAPSE_KINDS]
        return tuple(layer for synapse in synapses for layer in self._outputs[synapse].sources)

    def _sum_inputs(self, name: str) -> _NodeOutput:
        """The sum of the outputs of a node's sources."""
        flows = [self._outputs[source] for source in self.wiring.before[name]]
        if not flows or len({flow.shape for flow in flows}) > 1:
            raise ValueError(
                f"expected all inputs of a node to have the same shape, got {[flow.shape for flow in flows]}"
            )
        sources = tuple(source for flow in flows for source in flow.sources)
        return _NodeOutput(flows[0].shape, sources, len(flows) > 1 or flows[0].values)

    def _add_convolution(self, name: str, node: Any, flow: _NodeOutput) -> _NodeOutput:
        outputs, inputs, *kernel = _to_integers(node.weight.shape)
        groups, (stride, *strides), dilation = int(node.groups), _to_pair(node.stride), _to_pair(node.dilation)
        padding = _read_padding(node.padding, kernel)
        if set(strides) != {stride} or set(dilation) != {1}:
            raise ValueError(
                f"expected the same stride for both axes and a dilation of 1, got stride {node.stride} and dilation "
                f"{dilation}"
            )
        channels, *sides = flow.shape
        if channels != inputs * groups or len(sides) != len(kernel):
            raise ValueError(f"expected an input of {inputs * groups} channels, got the shape {flow.shape}")
        out = tuple((side + 2 * padding - k) // stride + 1 for side, k in zip(sides, kernel, strict=True))
        geometry = Geometry(channels, outputs, _to_size(sides), _to_size(out), _to_size(kernel), groups)
        return self._add_layer(name, flow, (outputs, *out), geometry, Window(stride, padding))

    def _add_layer(
        self, name: str, flow: _NodeOutput, shape: tuple[int, ...], geometry: Geometry, window: Window
    ) -> _NodeOutput:
        """Add a synapse together with its neurons."""
        key = name.replace(".", "_")  # as `from_nir` names its layers
        if key in self.layers:
            raise ValueError(f"two nodes are named {key!r} after dots are replaced by _: rename one of them")
        static = self.static and not flow.sources
        self.layers[key] = replace(geometry, steps=self.steps, static=static, sources=flow.sources)
        self.windows[key] = window
        following = self.wiring.after[name]
        if len(following) != 1 or self.kind(following[0]) not in (*_FIRING_KINDS, *_INTEGRATING_KINDS, "Output"):
            raise ValueError(f"this node feeds {following}; connect it to one node of neurons, or to the output")
        if flow.values or _has_analog_input(self.nodes[following[0]]):
            self.values.add(key)
        fires = self.kind(following[0]) in _FIRING_KINDS
        if not fires:
            self.readouts.add(key)
        return _NodeOutput(shape, (key,), values=not fires)


def _has_analog_input(node: Any) -> bool:
    """Whether the metadata that `to_nir` wrote say that the neurons' synapse takes analog values."""
    text = getattr(node, "metadata", {}).get(_METADATA_KEY)
    return text is not None and bool(parse_json(text)["analog_input"])


def _to_integers(values: Any) -> tuple[int, ...]:
    return tuple(int(value) for value in values)


def _to_size(sides: Any) -> tuple[int, int]:
    rows, columns = _to_integers(sides)
    return rows, columns


def _to_pair(value: Any) -> tuple[int, int]:
    return (int(value),) * 2 if getattr(value, "ndim", 0) == 0 and not isinstance(value, tuple) else _to_size(value)


def _read_padding(padding: Any, kernel: list[int]) -> int:
    given = padding.decode() if isinstance(padding, bytes) else padding
    same = isinstance(given, str)
    if same and given == "valid":
        return 0
    sides = tuple(side // 2 for side in kernel) if same else _to_pair(given)
    if len(set(sides)) != 1 or (same and kernel[0] % 2 == 0):
        raise ValueError(
            f"expected the same padding for both axes, got {given!r} for the kernel {kernel}: 'same' needs an odd size"
        )
    return sides[0]
