"""Converts a network with a forward method of its own, from a recorded run."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from typing import Any

from torch import Tensor, nn

from neuro_engine.interop.convert_layers import (
    NORMS,
    POOLS,
    SYNAPSES,
    PendingSynapse,
    build_current_layer,
    build_neuron_layer,
    build_readout,
    build_spiking_layer,
    can_fuse,
    convert_batch_norm,
    convert_stateless,
    ends_in_readout,
)
from neuro_engine.interop.convert_neurons import LEARNED_KEYS, ConvertedNeurons
from neuro_engine.interop.recorded_graph import Node, TensorOrigin, TimeLayout, find_ancestors
from neuro_engine.interop.recorder import Recorder
from neuro_engine.layer_names import prefix_errors
from neuro_engine.layers import (
    BatchNorm,
    Chain,
    Complement,
    Concatenate,
    Current,
    Dropout,
    Graph,
    Loop,
    MatMul,
    Multiply,
    Neurons,
    Operation,
    OverTime,
    Readout,
    Unflatten,
    engine_layers,
)
from neuro_engine.layers.shaping import build_module_dropout
from neuro_engine.network import SpikingNetwork

_OPERATIONS: dict[str, Callable[[], nn.Module]] = {
    "add": nn.Identity,  # a graph adds the outputs that a layer takes
    "multiply": Multiply,
    "complement": Complement,
}
_REDUCED = {TimeLayout.SUM: "sum", TimeLayout.MEAN: "mean", TimeLayout.REDUCED: "last"}
NeuronsOf = Callable[[nn.Module], ConvertedNeurons | None]
"""Converts neurons. Returns None for other modules."""


def record_forward(
    module: nn.Module,
    neurons_of: NeuronsOf,
    example: Tensor | tuple[Tensor, ...],
    output: Callable[[Any], Any] | None = None,
    make_recorder: Callable[[nn.Module, Callable[[nn.Module], bool]], Recorder] = Recorder,
) -> tuple[dict[str, Node], TensorOrigin, int]:
    """Run a forward method once. Returns the nodes, the output, and the number of time steps.

    Args:
        module: the network. It is not changed.
        neurons_of: converts neurons.
        example: a batch as the forward method takes it, or one for each of its arguments.
        output: chooses the output from what the forward method returns.
        make_recorder: takes the arguments of `Recorder`.

    Raises:
        ValueError: if a layer or an operation cannot be converted; the message names it.
    """
    examples = example if isinstance(example, tuple) and example else (example,)
    tensors = [x for x in examples if isinstance(x, Tensor)]
    if len(tensors) < len(examples):
        raise ValueError(f"expected a tensor as the example, got {', '.join(type(x).__name__ for x in examples)}")
    recorder = make_recorder(module, lambda part: neurons_of(part) is not None)
    value, start = _select_output(recorder, recorder.run(tensors, output)), 0
    for n, x in enumerate(tensors if len(tensors) > 1 else []):
        axis = recorder.time_axes.get(f"input{n}")
        features = (x if axis is None else x.select(axis, 0)).shape[1:]
        part = Chain({"part": Operation("narrow", -1, start, features.numel()), "shape": Unflatten(features)})
        recorder.nodes[f"input{n}"], start = Node(part, ("",)), start + features.numel()
    if recorder.time_axes:  # so what ran on the whole input has got all time steps
        whole = {name: node for name, node in recorder.nodes.items() if node.time is TimeLayout.WHOLE}
        recorder.nodes |= {name: replace(node, time=TimeLayout.ALL) for name, node in whole.items()}
    return recorder.nodes, value, recorder.steps


def build_network(
    nodes: dict[str, Node], neurons_of: NeuronsOf, output: TensorOrigin, steps: int, *, exact: bool = False
) -> SpikingNetwork:
    """The network for what `record_forward` returns.

    With `exact`, its batch norms, dropouts and recurrent biases train as the module's. Otherwise they train as in any
    network of NeuroFed's layers.
    """
    builder = _NetworkBuilder(nodes, neurons_of, output.node, exact=exact)
    builder.finish(output, steps)
    layers, sources = builder.layers, builder.sources
    _keep_currents_in_cores(layers, sources)
    before = ["", *layers]
    if all(inputs == [source] for inputs, source in zip(sources.values(), before, strict=False)):
        return SpikingNetwork(layers)
    return SpikingNetwork({"graph": Graph(layers, sources)})


def _keep_currents_in_cores(layers: dict[str, nn.Module], sources: dict[str, list[str]]) -> None:
    """Neurons and their only synapse cost as one layer, as in the meter, also where the engines need two."""
    takers = Counter(source for inputs in sources.values() for source in inputs)
    for name, layer in layers.items():
        inner = list(layer.modules()) if isinstance(layer, Loop) else [layer]
        neurons = next((part for part in inner if isinstance(part, Neurons)), None)
        if neurons is None:
            continue
        for feedback in (part for part in inner if isinstance(part, Current)):
            feedback.stays_in_core = True
        inputs = sources[name]
        while len(inputs) == 1 and inputs[0] and takers[inputs[0]] == 1:
            before = layers[inputs[0]]
            inputs = sources[inputs[0]]
            neurons.follows_batch_norm |= isinstance(before, BatchNorm)
            if isinstance(before, Current):
                before.stays_in_core = neurons.stays_in_core = True
            if any(engine_layers(before)):
                break


def _select_output(recorder: Recorder, result: Any) -> TensorOrigin:
    """The first output that is not a neuron's state, as the spikes in `return spikes, membranes`."""
    with prefix_errors("the network's output"):
        results = list(result.values()) if isinstance(result, dict) else result
        if isinstance(results, Tensor) or _stack_steps(recorder, results) is not None:
            results = [results]
        first = None
        for x in filter(recorder.knows, results if isinstance(results, tuple | list) else []):
            value = _stack_steps(recorder, x) or recorder.value(x)
            if not _is_state(recorder.nodes, value.node):
                return value
            first = first or value
        if first is None:
            raise ValueError("it has no tensor that depends on the network's input; choose one with output=")
        return first


def _stack_steps(recorder: Recorder, x: Any) -> TensorOrigin | None:
    """What a list holds that has all time steps of one layer; None if it is another list, or a tensor."""
    if (
        not isinstance(x, tuple | list)
        or not x
        or not all(isinstance(step, Tensor) and recorder.knows(step) for step in x)
    ):
        return None
    if recorder.value(x[0]).time is not TimeLayout.STEP:
        return None
    values = [recorder.value(step) for step in x]
    steps = [TensorOrigin(values[0].node, TimeLayout.STEP, step) for step in range(len(x))]
    return (
        TensorOrigin(values[0].node, TimeLayout.ALL, len(x))
        if values == steps and len(x) == recorder.steps > 1
        else None
    )


def _is_state(nodes: dict[str, Node], name: str) -> bool:
    return name in nodes and nodes[name].part == "state"


class _NetworkBuilder:
    """Builds the layers that lead to an output. A synapse, its norm, its pool and its neurons become one layer."""

    def __init__(self, nodes: dict[str, Node], neurons_of: NeuronsOf, output: str, *, exact: bool) -> None:
        self.layers: dict[str, nn.Module] = {}
        self.sources: dict[str, list[str]] = {}
        self._nodes, self._neurons_of, self._exact = nodes, neurons_of, exact
        self._layer_of = {"": ""}
        self._made: dict[nn.Module, nn.Module] = {}  # the first layer of each synapse and norm
        self._pending: dict[
            str, tuple[PendingSynapse, str]
        ] = {}  # synapses whose neurons have not come, and their inputs
        needed = find_ancestors(output, nodes)
        inputs = [source for name in needed for source in nodes[name].inputs]
        self._shared = {source for source in inputs if inputs.count(source) > 1}
        self._uses = Counter(nodes[name].part for name in needed)
        self._learned: dict[tuple[str, str], nn.Parameter] = {}
        for name in needed:
            with prefix_errors(name):
                self._visit(name, nodes[name])

    def finish(self, output: TensorOrigin, steps: int) -> None:
        """Add what comes after the last layer: a readout for a synapse without neurons, and a sum or mean over time."""
        with prefix_errors("the network's output"):
            complete = output.time in (TimeLayout.WHOLE, TimeLayout.ALL) or output.steps == steps
            last = output.time is TimeLayout.STEP and output.steps == steps - 1
            if output.time is TimeLayout.FOLDED or not (complete or last):
                raise ValueError(
                    "cannot convert it; return all time steps (T, B, ...), their sum or mean, or the last one"
                )
        pending = self._pending.get(output.node)
        if pending is not None and ends_in_readout(pending[0]):
            del self._pending[output.node]
            last_layer = self._share_weights(pending[0], build_readout(pending[0], mean=False))
            self._add_layer(pending[0].name, last_layer, [pending[1]], output.node)
        source = self._source_layer(output.node)
        how = _REDUCED.get(output.time, "last" if last and steps > 1 else "")
        layer = self.layers.get(source)
        if isinstance(layer, Readout) and how == "mean":
            layer.mean = True
        elif how:
            self._add_layer(f"{how}_over_time", OverTime(how), [source], "")  # type: ignore[arg-type]

    def _visit(self, name: str, node: Node) -> None:
        part, inputs = node.part, node.inputs
        if part == "state":
            self._add_membrane(name, inputs[0])
            return
        if isinstance(part, str | Concatenate | MatMul):
            join = _OPERATIONS[part]() if isinstance(part, str) else part
            self._add_layer(name, join, [self._source_layer(source) for source in inputs], name)
            return
        (source,), kind, neurons = inputs, type(part).__name__, self._neurons_of(part)
        pending = self._pending.get(source) if source not in self._shared else None
        if pending is not None and (self._uses[pending[0].synapse] > 1 or (kind in NORMS and self._uses[part] > 1)):
            pending = None  # what is used twice stays a layer of its own, so that both places can share it
        if neurons is not None:
            self._add_neurons(name, neurons, source)
        elif kind in SYNAPSES:
            self._pending[name] = PendingSynapse(name, part), self._source_layer(source)
        elif pending is not None and kind in NORMS and pending[0].plain:
            pending[0].norm = convert_batch_norm(part, each_step=self._exact and node.repeats)
            self._pending[name] = self._pending.pop(source)
        elif pending is not None and kind in POOLS and pending[0].pool is None and pending[0].synapse.weight.dim() == 4:
            pending[0].pool = convert_stateless(part)
            self._pending[name] = self._pending.pop(source)
        elif kind == "Identity":
            self._layer_of[name] = self._source_layer(source)
        else:
            self._add_layer(name, self._convert_alone(part, node), [self._source_layer(source)], name)

    def _convert_alone(self, part: nn.Module, node: Node) -> nn.Module:
        """The layer for a module that becomes no part of a spiking layer."""
        if type(part).__name__ in NORMS:
            return self._made.setdefault(part, convert_batch_norm(part, each_step=self._exact and node.repeats))
        layer = convert_stateless(part)
        if not (self._exact and isinstance(layer, Dropout)):
            return layer
        sees_steps = node.repeats or node.time in (TimeLayout.ALL, TimeLayout.FOLDED, TimeLayout.MOVED)
        is_torch = isinstance(part, nn.Dropout)  # SpikingJelly's dropout keeps its mask for all steps
        return build_module_dropout(layer.p, each_step=sees_steps and is_torch)

    def _add_neurons(self, name: str, neurons: ConvertedNeurons, source: str) -> None:
        """Add neurons, as one layer with the synapse before them if nothing else takes its output."""
        if neurons.synapse is not None:
            self._pending[source := f"{name}.synapse"] = (
                PendingSynapse(name, neurons.synapse),
                self._source_layer(source),
            )
        pending = self._pending.get(source) if source not in self._shared else None
        if pending is not None and can_fuse(pending[0], neurons):
            layer: nn.Module = self._share_neurons(name, build_spiking_layer(pending[0], neurons, exact=self._exact))
        elif pending is not None and not neurons.fires and ends_in_readout(pending[0], neurons):
            layer = build_readout(pending[0], neurons.neuron, mean=False)
        else:
            neuron_layer = self._share_neurons(name, build_neuron_layer(neurons))
            self._add_layer(name.replace(".", "_"), neuron_layer, [self._source_layer(source)], name)
            return
        del self._pending[source]
        self._add_layer(pending[0].name, self._share_weights(pending[0], layer), [pending[1]], name)

    def _add_membrane(self, name: str, source: str) -> None:
        """Add neurons whose membrane is the output."""
        owner, _, state = name.rpartition(".")
        module = self._nodes[owner].part
        neurons = self._neurons_of(module) if isinstance(module, nn.Module) else None
        plain = neurons is not None and neurons.recurrent is None and neurons.layer is None
        if neurons is None or not plain or state != "mem" or not getattr(module, "reset_delay", True):
            raise ValueError(
                f"the network uses the neurons' state `{state}` as an output: use their spikes, or the membrane "
                "potential `mem` of Leaky, Lapicque or Synaptic neurons with reset_delay=True"
            )
        self._add_neurons(name, replace(neurons, fires=neurons.neuron.reset != "none", membranes=True), source)

    def _share_neurons(self, name: str, layer: nn.Module) -> nn.Module:
        """Neurons whose spikes and membranes are both used run twice, with the same leak and threshold."""
        for key in LEARNED_KEYS:
            if (parameter := getattr(layer, key, None)) is not None:
                setattr(layer, key, self._learned.setdefault((name.removesuffix(".mem"), key), parameter))
        return layer

    def _source_layer(self, name: str) -> str:
        """The layer with a node's output. A synapse whose neurons do not follow directly becomes a layer here."""
        if name in self._pending:
            pending, source = self._pending.pop(name)
            with prefix_errors(pending.name):
                self._add_layer(
                    pending.name, self._share_weights(pending, build_current_layer(pending)), [source], name
                )
        return self._layer_of[name]

    def _share_weights(self, pending: PendingSynapse, layer: nn.Module) -> nn.Module:
        """The layer, with the weights of the first one that has the same synapse."""
        first = self._made.setdefault(pending.synapse, layer)
        if first is not layer:
            own, other = (part.layer if isinstance(part, Current) else part for part in (layer, first))
            own.weight, own.bias = other.weight, other.bias
        return layer

    def _add_layer(self, key: str, layer: nn.Module, sources: list[str], node: str) -> None:
        if hasattr(nn.ModuleDict(), key):  # such as "values"
            key += "_"
        if key in self.layers:
            raise ValueError(f"two layers are named {key!r} after dots are replaced by _: rename one of them")
        self.layers[key], self.sources[key], self._layer_of[node] = layer, sources, key
