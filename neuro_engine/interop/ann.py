"""Turns a trained ReLU network into a spiking one, whose firing rates approach its activations.

Each ReLU becomes integrate-and-fire neurons. One spike stands for a high percentile of the ReLU's outputs, which a soft
reset subtracts (Rueckauer et al. 2017). The neurons fire at half of it, so the number of spikes is rounded to the
nearest, not down (Deng and Gu 2021). For a known number of time steps, each channel gets its own threshold and a
corrected bias (Li et al. 2021).
"""

from __future__ import annotations

import copy
import math
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any, NamedTuple, TypeVar

import torch
from torch import Tensor, nn

from neuro_engine.encoding import direct
from neuro_engine.interop.convert_layers import NORMS, SYNAPSES, convert_stateless
from neuro_engine.interop.convert_neurons import ConvertedNeurons
from neuro_engine.interop.recorded_graph import Node, TensorOrigin, TimeLayout, find_ancestors
from neuro_engine.interop.traced import build_network, record_forward
from neuro_engine.layer_names import prefix_errors
from neuro_engine.layers import BatchNorm, Constant, Operation, RateMaxPool2d, Scale, SpikingLayer
from neuro_engine.network import SpikingNetwork
from neuro_engine.neuron import LIF
from neuro_engine.spike_units import fit_bias, fit_units, rounding_neuron, sample_channels
from neuro_engine.surrogate import triangle

_PROPORTIONAL = (
    *("AvgPool2d", "Dropout", "Flatten", "GlobalAvgPool2d", "Identity", "MaxPool2d", "Unflatten"),
    *("flatten", "mean", "movedim", "mul", "narrow", "neg", "select", "sum", "transpose", "unflatten", "unfold"),
)
"""Layers and operations through which a factor on the input passes unchanged."""
_AFFINE = ("BatchNorm1d", "BatchNorm2d", "Concatenate", "add", "complement", "relu", *SYNAPSES)
_KEEP_CHANNELS = ("AvgPool2d", "Dropout", "Identity", "MaxPool2d")
_BIAS_EXAMPLES, _BIAS_BATCH = 64, 8
_Summary = TypeVar("_Summary")


def from_ann(
    module: nn.Module, batch: Tensor, *, percentile: float = 99.0, max_spikes: int = 1, steps: int | None = None
) -> SpikingNetwork:
    """Convert a trained network with ReLUs. It may have a forward method of its own.

    Args:
        module: the network. It is not changed.
        batch: some hundred training examples (B, ...), to calibrate the thresholds.
        percentile: of a ReLU's positive outputs, at which its neurons fire at every step. A lower one needs fewer
            time steps, a higher one comes closer to the network with many steps.
        max_spikes: most spikes of a neuron in one time step. With n, one step is about as exact as n steps.
        steps: the time steps for which the network will run. With them, each channel gets the threshold with the least
            error instead of a percentile, and a bias that corrects its mean output. This is more exact, and slower.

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
    if steps is not None and steps < 1:
        raise ValueError(f"expected at least one time step, got steps={steps}")
    if steps is not None and percentile != 99.0:
        raise ValueError(f"steps={steps} chooses the thresholds by itself; remove percentile={percentile}")
    module = copy.deepcopy(module).eval()
    recorded, output, own_steps = record_forward(module, lambda part: None, batch[:2])
    if own_steps > 1:
        raise ValueError("cannot convert a network with time steps: use slices, not single positions, of its input")
    last = output.node
    if last and _node_type(recorded[last]) in ("softmax", "log_softmax"):
        (last,) = recorded[last].inputs
    nodes, mean = (
        {name: recorded[name] for name in find_ancestors(last, recorded)},
        TensorOrigin(last, TimeLayout.MEAN, 1),
    )
    if steps is None:
        peaks = _observe_relus(nodes, mean, batch, partial(_find_peak, percentile=percentile))
        spiking = _SpikingGraphBuilder(peaks, max_spikes)
    else:
        spiking = _ChannelGraphBuilder(nodes, mean, batch, max_spikes, steps)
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
    if isinstance(part, str):
        return part
    if isinstance(part, Operation):
        return part.method
    return type(part).__name__


@torch.no_grad()
def _observe_relus(
    nodes: dict[str, Node], output: TensorOrigin, batch: Tensor, summarise: Callable[[Tensor], _Summary]
) -> dict[str, _Summary]:
    """Run the ReLU network, and summarise the output (B, ...) of each ReLU."""
    summaries: dict[str, _Summary] = {}

    def observe(name: str, relu: nn.Module, inputs: object, y: Tensor) -> None:
        if not y.isfinite().all():
            raise ValueError(f"{name}: the activations contain NaN or infinity; check the batch")
        summaries[name] = summarise(y[0])

    for name, node in nodes.items():
        if isinstance(node.part, Operation) and node.part.method == "relu":
            node.part.register_forward_hook(partial(observe, name))
    build_network(nodes, lambda part: None, output, 1).eval()(batch[None])
    if not summaries:
        raise ValueError("the network has no ReLUs; other activations cannot be converted to firing rates")
    return summaries


def _find_peak(y: Tensor, percentile: float) -> float:
    """The percentile of a ReLU's positive outputs; 1.0 if it has none."""
    active = y[y > 0]
    return float(active.kthvalue(math.ceil(len(active) * percentile / 100)).values) if len(active) else 1.0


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


class _ReluStatistics(NamedTuple):
    """What calibration keeps of a ReLU's outputs.

    Attributes:
        units: activation for one spike in each step, with the axes of one example: (C, 1, 1) for maps.
        samples: some outputs (N, C) of the first examples.
    """

    units: Tensor
    samples: Tensor


class _ChannelGraphBuilder(_SpikingGraphBuilder):
    """Gives each channel its own unit and bias. All neurons are the same, and their input is scaled instead."""

    def __init__(
        self, nodes: dict[str, Node], output: TensorOrigin, batch: Tensor, max_spikes: int, steps: int
    ) -> None:
        super().__init__({}, max_spikes)
        self._steps, self._examples = steps, batch[:_BIAS_EXAMPLES]
        self._readers = Counter(source for node in nodes.values() for source in node.inputs)
        self._channel_units: dict[str, Tensor] = {}  # they broadcast to one example
        self._statistics = _observe_relus(nodes, output, batch, self._summarise)

    def _summarise(self, y: Tensor) -> _ReluStatistics:
        units = fit_units(y, self._steps * self._max_spikes) * self._steps
        samples = torch.cat([sample_channels(part) for part in y[:_BIAS_EXAMPLES].split(_BIAS_BATCH)])
        return _ReluStatistics(units.view(-1, *[1] * (y.dim() - 2)), samples)

    @torch.no_grad()
    def visit(self, name: str, node: Node) -> None:
        kind = _node_type(node)
        units = self._channel_units.get(node.inputs[0])
        if kind == "relu":
            self._add_neurons(name, node)
        elif units is not None and kind in _KEEP_CHANNELS:
            super().visit(name, node)
            self._channel_units[name] = units
        elif units is not None and kind == "Flatten":
            (maps,) = self._run(node.inputs[0], [self._examples[:1]])
            super().visit(name, node)
            self._channel_units[name] = units.expand(maps.shape[2:]).flatten()
        elif units is not None and kind in SYNAPSES:
            super().visit(name, node)
            _scale_inputs(self.nodes[name].part, units.flatten())
        else:
            inputs = tuple(self.unscale(source) if source in self._channel_units else source for source in node.inputs)
            super().visit(name, Node(node.part, inputs))

    def unscale(self, name: str) -> str:
        if name not in self._channel_units:
            return super().unscale(name)
        return self._add_node(f"{name}_scaled", Scale(self._channel_units[name]), super().unscale(name))

    def _add_node(self, name: str, part: nn.Module | str, *inputs: str) -> str:
        self.nodes[name], self._units[name] = Node(part, inputs), 1.0
        return name

    def _add_neurons(self, name: str, node: Node) -> None:
        (units, samples), source = self._statistics[name], self.unscale(node.inputs[0])
        currents = self._run(source, self._examples.split(_BIAS_BATCH))
        current = torch.cat([torch.stack([sample_channels(step) for step in x]) for x in currents], 1)
        bias = fit_bias(current / units.flatten(), samples, units.flatten(), self._max_spikes)
        before = self.nodes.get(source)
        if before and self._readers[source] == 1 and _node_type(before) in ("Linear", "Conv1d", "Conv2d", *NORMS):
            self.nodes[source] = Node(_scale_outputs(before.part, 1 / units.flatten(), bias), before.inputs)
        else:
            scaled = self._add_node(f"{name}_input", Scale(1 / units), source)
            shift = self._add_node(f"{name}_bias", Constant(bias.view_as(units)), "")
            source = self._add_node(f"{name}_current", "add", scaled, shift)
        part = Operation("relu")  # its own, because one module may stand for several ReLUs
        self.neurons[part] = ConvertedNeurons(rounding_neuron(self._max_spikes), triangle())
        self._channel_units[self._add_node(name, part, source)] = units

    def _run(self, name: str, batches: Iterable[Tensor]) -> Iterator[Tensor]:
        """A node's output (T, B, ...) for each batch, in the spiking network so far."""
        output = TensorOrigin(name, TimeLayout.WHOLE, 1)
        network = build_network(self.nodes, self.neurons.get, output, 1).eval() if name else nn.Identity()
        return (network(direct(batch, self._steps)) for batch in batches)


def _scale_inputs(synapse: Any, factors: Tensor) -> None:
    """Multiply the weights of each input channel by its factor."""
    weight = synapse.weight
    if type(synapse).__name__ == "ConvTranspose2d":
        weight.mul_(factors.view(-1, *[1] * (weight.dim() - 1)))
    else:
        groups = getattr(synapse, "groups", 1)
        weight.unflatten(0, (groups, -1)).mul_(factors.view(groups, 1, -1, *[1] * (weight.dim() - 2)))


def _scale_outputs(layer: Any, factors: Tensor, shift: Tensor) -> nn.Module:
    """A copy of a synapse or a batch norm whose output is multiplied and then shifted, by channel."""
    layer = copy.deepcopy(layer)
    layer.weight.mul_(factors.view(-1, *[1] * (layer.weight.dim() - 1)))
    bias = layer.weight.new_zeros(len(layer.weight)) if layer.bias is None else layer.bias
    layer.bias = nn.Parameter(bias * factors + shift)
    return layer  # type: ignore[no-any-return]
