"""Collects the nodes and edges of a network's NIR graph, for `neuro_engine.nir_io.to_nir`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import numpy as np
from torch import Tensor, nn

from neuro_engine.interop.nir_neuron import (
    FIRING,
    USUAL_RESET,
    mark_analog_input,
    to_node,
)
from neuro_engine.interop.nir_trained import Pool1d, join_pools, read_population, read_weights, remove_pool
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
    Membranes,
    Neurons,
    Operation,
    OverTime,
    Readout,
    Residual,
    Scale,
    SpikingConv1d,
    SpikingLayer,
    SpikingRecurrent,
    SumPool2d,
    Vote,
)
from neuro_engine.neuron import LIF
from neuro_engine.padded_synapse import PaddedConvSynapse
from neuro_engine.synapse import ConvSynapse, LinearSynapse

if TYPE_CHECKING:
    pass

_KNOWN_FORWARDS = (SpikingLayer.forward, SpikingConv1d.forward, SpikingRecurrent.forward, Readout.forward)


class Exporter:
    """Collects nodes and edges. The layers run once on zeros, to find the shapes of their outputs."""

    def __init__(self, nir: Any, dt: float, input_shape: tuple[int, ...], dtype: np.dtype[Any]) -> None:
        self.nir, self.dt, self.dtype = nir, dt, dtype
        self.nodes: dict[str, Any] = {"input": self.nir.Input({"input": np.array(input_shape)})}
        self.edges: list[tuple[str, str]] = []
        self.lost_resets: set[str] = set()
        self.over_time = ""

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
        if self.over_time and not isinstance(layer, nn.Identity | Dropout):
            raise ValueError(f"{name}: NIR has no node for the {self.over_time} over time before it: take that last")
        if isinstance(layer, OverTime):
            self.over_time = layer.how
        if isinstance(layer, nn.Identity | Dropout | OverTime):
            return x, sources
        if isinstance(layer, Chain | nn.Sequential):
            for key, inner in join_pools(iter_children(layer)):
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
        if isinstance(layer, Pool1d):
            return self.add_pool1d(name, layer, x, sources)
        if isinstance(layer, Loop) and list(layer.layers) == ["back", "neurons"]:  # as the converter makes it
            return self.add_loop(name, layer, x, sources)
        return self.add_plain_layer(name, layer, x, sources)

    def add_plain_layer(self, name: str, layer: nn.Module, x: Tensor, sources: list[str]) -> tuple[Tensor, list[str]]:
        """Add a layer that has only a synapse, only neurons, or neither."""
        if isinstance(layer, Current):
            return layer(x), self.add_synapse(name, layer.layer, x, sources)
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
        elif isinstance(layer, Vote):
            node = self.nir.Linear(
                np.repeat(np.eye(layer(x).shape[2], dtype=self.dtype), layer.voters, 1) / layer.voters
            )
        else:
            raise ValueError(_explain_missing_node(layer))
        return layer(x), self.add(name, node, sources)

    def add_engine_layer(
        self, name: str, layer: SpikingLayer | Readout, x: Tensor, sources: list[str]
    ) -> tuple[Tensor, list[str]]:
        """Add a synapse and its neurons. Integrators without a leak change nothing, and several readers lack them."""
        if type(layer).forward not in _KNOWN_FORWARDS:
            raise ValueError(f"NIR has no node for {type(layer).__name__}, which has a forward method of its own")
        y = layer(x)
        sources = self.add_synapse(name, layer, x, sources)
        if isinstance(layer, Readout) and not layer.neuron.leak:
            return y, sources
        shape = y.shape[2:] if layer.surrogate else y.shape[-1:]
        neuron = self.neuron(layer, shape, recurs=isinstance(layer, SpikingRecurrent))
        neurons = self.add(f"{name}.neuron", neuron, sources)
        if isinstance(layer, SpikingRecurrent):
            self.add_feedback(name, self.nir.Linear(_to_array(layer.recurrent_weight)), neurons)
        return y, neurons

    def add_synapse(self, name: str, layer: SpikingLayer | Readout, x: Tensor, sources: list[str]) -> list[str]:
        """Add a layer's synapse, and the pool that it may have before its neurons."""
        pool = remove_pool(layer)
        sources = self.add(name, self.synapse(layer, x), sources)
        if pool is None:
            return sources
        assert isinstance(layer, SpikingLayer)
        return self.add_leaf(f"{name}.pool", pool, layer.current(x), sources)[1]

    def add_feedback(self, name: str, synapse: Any, neurons: list[str]) -> None:
        """Add a synapse from neurons to themselves. Readers give it their spikes of the step before."""
        (key,) = self.add(f"{name}.recurrent", synapse, neurons)
        self.edges.append((key, neurons[0]))

    def add_loop(self, name: str, loop: Loop, x: Tensor, sources: list[str]) -> tuple[Tensor, list[str]]:
        """Add neurons whose spikes return one to one, or through a synapse."""
        back, layer = loop.layers["back"], loop.layers["neurons"]
        if type(layer) is not Neurons or not (isinstance(back, Current) or (isinstance(back, Scale) and x.dim() == 3)):
            raise ValueError(
                "NIR export has no loop of this kind: use RLeaky on flat features, or with all_to_all=True"
            )
        y, neurons = loop(x), self.add(name, self.neuron(layer, x.shape[2:], recurs=True), sources)
        if isinstance(back, Scale):
            synapse = self.nir.Linear(np.diag(_to_array(back.scale.expand(x.shape[2]))))
        else:
            synapse = self.synapse(back.layer, x)
            self.move_bias(synapse, sources)
        self.add_feedback(name, synapse, neurons)
        return y, neurons

    def move_bias(self, feedback: Any, sources: list[str]) -> None:
        """Move a recurrent bias to the synapse before the neurons. Readers would leave it out of the first step."""
        before = self.nodes[sources[0]]
        if np.shape(getattr(before, "bias", 0.0)) != feedback.bias.shape:
            raise ValueError("NIR export needs a linear or convolutional layer directly before recurrent neurons")
        before.bias, feedback.bias = before.bias + feedback.bias, np.zeros_like(feedback.bias)

    def add_max_pool(self, name: str, pool: MaxPool2d, x: Tensor, sources: list[str]) -> tuple[Tensor, list[str]]:
        """The maximum of spikes is an OR. Neurons that each input makes fire and reset never have a membrane left."""
        self.require_spikes("MaxPool2d", sources)
        y, neurons = pool(x), Neurons(LIF(threshold=0.5 / pool.kernel_size**2))
        _, means = self.add_leaf(name, AvgPool2d(pool.kernel_size, pool.stride, pool.padding), x, sources)
        return y, self.add(f"{name}.neuron", self.neuron(neurons, y.shape[2:]), means)

    def add_pool1d(self, name: str, pool: Pool1d, x: Tensor, sources: list[str]) -> tuple[Tensor, list[str]]:
        """NIR has no pool along one axis. A convolution computes the mean, and neurons after it the maximum."""
        if x.dim() != 4:
            raise ValueError(f"NIR export can pool only (channels, positions) along one axis, got {tuple(x.shape[2:])}")
        if pool.is_max:
            self.require_spikes("MaxPool1d", sources)
        y, (channels, length) = pool(x), x.shape[2:]
        weight, bias = np.full((channels, 1, pool.size), 1 / pool.size, self.dtype), np.zeros(channels, self.dtype)
        node = self.nir.Conv1d(length, weight, pool.stride, 0, 1, channels, bias)
        node.input_type = {"input": np.array(x.shape[2:])}  # nir would set the channels of one group
        means = self.add(name, node, sources)
        if not pool.is_max:
            return y, means
        neurons = Neurons(LIF(threshold=0.5 / pool.size))
        return y, self.add(f"{name}.neuron", self.neuron(neurons, y.shape[2:]), means)

    def require_spikes(self, pool: str, sources: list[str]) -> None:
        if len(sources) > 1 or type(self.nodes[sources[0]]).__name__ not in FIRING:
            raise ValueError(
                f"NIR has no node for {pool}, and neurons can replace it only directly after spiking neurons: use an "
                "average pool"
            )

    def synapse(self, layer: SpikingLayer | Readout, x: Tensor) -> Any:
        node = self.weighted_node(layer, x)
        if layer.analog_input:
            mark_analog_input(node)
        return node

    def weighted_node(self, layer: SpikingLayer | Readout, x: Tensor) -> Any:
        if not isinstance(layer.synapse, LinearSynapse | ConvSynapse):
            raise ValueError(f"NIR export needs a linear or convolutional layer, got {type(layer).__name__}")
        weight, bias = map(_to_array, read_weights(layer))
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

    def neuron(self, layer: SpikingLayer | Readout | Neurons, shape: Sequence[int], *, recurs: bool = False) -> Any:
        population = read_population(layer)
        node = to_node(self.nir, population, tuple(shape), self.dtype, self.dt, recurs=recurs)
        neuron = population.neuron
        is_late = neuron.reset_after_leak or neuron.drop != neuron.threshold
        reset = "subtract" if neuron.reset == "soft" and is_late else neuron.reset
        if layer.surrogate and reset != USUAL_RESET:
            self.lost_resets.add(reset)
        return node


def _explain_missing_node(layer: nn.Module) -> str:
    kind = type(layer).__name__
    if isinstance(layer, Loop | Scale | Delay):
        return f"NIR export does not support {kind}; only the import has such layers"
    if isinstance(layer, Membranes):
        return "NIR has no neuron that fires and returns its membrane: return the spikes, or use no reset"
    if isinstance(layer, Neurons):
        return f"NIR has no neuron like {kind}: use leaky neurons, which may filter their current"
    if isinstance(layer, BatchNorm):
        return "NIR has no batch norm: put it directly after a linear or convolutional layer, which then absorbs it"
    kind = f"the operation {layer.method!r}" if isinstance(layer, Operation) else kind
    return f"NIR has no node for {kind}: use pools, flattening, linear and convolutional layers, and readouts"


def _to_array(x: Tensor) -> np.ndarray[Any, Any]:
    return x.detach().cpu().numpy().copy()
