"""Convolutions with integer spikes, and how they are connected. Engines, integer kernel and ONNX all follow this."""

from __future__ import annotations

from typing import NamedTuple

import torch
from torch import Tensor, nn

from neuro_engine.built_in import mark_workload_module
from neuro_engine.kernels.native.integer import SIGNED_LIMIT, Step
from neuro_engine.layers import SpikingConv2d
from neuro_engine.layers.current import count_current
from neuro_engine.layers.stepping import run_lif
from neuro_engine.spike_units import rounding_neuron
from neuro_engine.surrogate import rectangle

INPUT = "input"
"""The name of a graph's input. Each other map has the name of the layer that makes it."""


class Channels(NamedTuple):
    """The channels of a map from `start` to before `stop`."""

    map: str
    start: int
    stop: int


class ConvNode(NamedTuple):
    """A convolution's place in a graph.

    Attributes:
        sources: its input, concatenated.
        outputs: its number of channels.
        side: of its kernel.
        max_spikes: most spikes of a neuron. With 0 there are no neurons, and the map is the current.
        skip: a map that is added to the current.
        is_signed: whether the spikes have a sign. Only a `SignedConv` fires those.
    """

    sources: tuple[Channels, ...]
    outputs: int
    side: int
    max_spikes: int
    skip: str | None = None
    is_signed: bool = False

    @property
    def limit(self) -> int:
        """The limit of its map, see `MapFormat`."""
        return SIGNED_LIMIT if self.is_signed else self.max_spikes

    @property
    def inputs(self) -> int:
        """The number of its input channels."""
        return sum(source.stop - source.start for source in self.sources)


@mark_workload_module
class GraphConv(SpikingConv2d):
    """A convolution whose neurons round their current. A subclass says which weights its parameters stand for.

    Attributes:
        input_mean: the usual value of each input (I, 1, 1), or 0. Rounding the weights keeps the current for it.
    """

    bias: nn.Parameter
    input_mean: Tensor
    _has_constant_buffers = True

    def __init__(self, node: ConvNode) -> None:
        super().__init__(
            node.inputs, node.outputs, node.side, padding=node.side // 2, norm="none",
            neuron=rounding_neuron(max(1, node.max_spikes)), surrogate=rectangle(), analog_input=True,
        )  # fmt: skip
        self.node = node
        self.bias = nn.Parameter(torch.zeros(node.outputs))
        self.register_buffer("input_mean", torch.zeros(node.inputs, 1, 1), persistent=False)

    def synapse_weights(self) -> tuple[Tensor, Tensor]:
        return self.weight, self.bias

    def calibrated(self) -> None:
        """`calibrate` must not change the weights."""


@mark_workload_module
class SignedConv(GraphConv):
    """Its neurons have two thresholds, and fire positive or negative spikes. So they stand for a PReLU.

    A current of 1 gives one positive spike. A current of -1 / |slope| gives one spike, which is negative if the slope
    is positive.

    Attributes:
        slopes: of each channel (O,).
    """

    slopes: Tensor

    def __init__(self, node: ConvNode, slopes: Tensor) -> None:
        super().__init__(node)
        self.register_buffer("slopes", slopes, persistent=False)

    def forward(self, x: Tensor) -> Tensor:
        """Run the layer on the engines: (1, B, C, H, W) to signed spikes (1, B, O, H, W)."""
        current = self.current(x).float()
        gains = torch.where(current < 0, self.slopes.view(-1, 1, 1), 1.0)
        signs = torch.where(current * gains < 0, -1.0, 1.0)
        counts = run_lif(self, current * (gains * signs), None, None)
        return counts * signs.to(counts.dtype)


@mark_workload_module
class ConvGraph(nn.Module):
    """Maps whole numbers (1, B, C, H, W) to the current of its last layer (B, C', H, W).

    Args:
        convs: the layers by name, in order.
        input_limit: the largest magnitude of an input. Up to 255, inputs are numbers of spikes. Above, they are signed.

    Attributes:
        limits: the same for each map; 0 for a current.
        steps: the kernels' steps. Step n makes map n + 1.
        map_numbers: the number of each map, by its name.
    """

    def __init__(self, convs: dict[str, GraphConv], input_limit: int) -> None:
        super().__init__()
        self.convs = convs
        self.limits = {INPUT: input_limit} | {name: conv.node.limit for name, conv in convs.items()}
        for name, conv in convs.items():
            self.add_module(name, conv)
            reads_layers = all(source.map != INPUT for source in conv.node.sources)
            if reads_layers or self.find_input_limit(conv) <= torch.iinfo(torch.uint8).max:
                conv.input_spikes = self.find_input_limit(conv)
        self._last_readers = {}
        for name, conv in convs.items():
            for read in (conv.node.skip, *(source.map for source in conv.node.sources)):
                self._last_readers[read] = name
        self.steps, self.map_numbers = self._list_steps()

    def _list_steps(self) -> tuple[tuple[Step, ...], dict[str, int]]:
        steps: list[Step] = []
        maps = {INPUT: 0}
        for name, conv in self.convs.items():
            node = conv.node
            source = maps[node.sources[0].map]
            if not self.reads_whole_map(conv):
                steps.append(Step.gather([(maps[x], start, stop) for x, start, stop in node.sources]))
                source = len(steps)
            skip = maps[node.skip] if node.skip else None
            step = Step(source, node.side, 1, node.side // 2, node.outputs, True, node.max_spikes, skip)
            steps.append(step._replace(is_signed=node.is_signed))
            maps[name] = len(steps)
        return tuple(steps), maps

    def find_input_limit(self, conv: GraphConv) -> int:
        """The largest magnitude of a layer's inputs."""
        return max(self.limits[source.map] for source in conv.node.sources)

    def reads_whole_map(self, conv: GraphConv) -> bool:
        """Whether a layer's input is one map with all its channels."""
        first, *others = conv.node.sources
        return not others and (first.map == INPUT or conv.node.inputs == self.convs[first.map].node.outputs)

    def follow(self, values: bool) -> bool:
        """See `PropagatesInputKind`. The input of each layer is already set. The output is values."""
        return True

    def forward(self, x: Tensor) -> Tensor:
        """Run the layers on the engines."""
        maps = {INPUT: x}
        for name, conv in self.convs.items():
            x = _run_conv(conv, maps)
            maps = {read: kept for read, kept in maps.items() if self._last_readers[read] != name}
            maps[name] = x
        return x[0]


def gather_channels(maps: dict[str, Tensor], sources: tuple[Channels, ...]) -> Tensor:
    """Concatenate channels of maps (..., C, H, W). They lie last in memory, as the engines need them."""
    parts = [maps[name].movedim(-3, -1)[..., start:stop] for name, start, stop in sources]
    joined = parts[0].contiguous() if len(parts) == 1 else torch.cat(parts, dim=-1)
    return joined.movedim(-1, -3)


def _run_conv(conv: GraphConv, maps: dict[str, Tensor]) -> Tensor:
    node = conv.node
    x = gather_channels(maps, node.sources)
    skip = None if node.skip is None else maps[node.skip].float()
    if skip is not None and conv.trace is not None:
        count_current(conv.trace, conv.name, skip, read=True)
    if node.max_spikes:
        return conv(x) if skip is None else conv.residual(x, skip)[0]
    current = conv.current(x).float()
    if conv.trace is not None:
        count_current(conv.trace, conv.name, current, read=False)
    return current if skip is None else current + skip
