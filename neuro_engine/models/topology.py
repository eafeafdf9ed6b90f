"""Layers of a feed-forward network as data: one description for training, the cost model and other libraries."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import count
from typing import TYPE_CHECKING, Literal

if TYPE_CHECKING:
    from torch import nn

    from neuro_engine.surrogate import Surrogate

Norm = Literal["weight", "batch"]


@dataclass(frozen=True, slots=True, kw_only=True)
class BuildOptions:
    """How layers that are described as data become modules.

    Attributes:
        width: factor on the channels of all hidden layers. 0.25 leaves a sixteenth of the parameters.
        norm: norm of the convolutions. With "batch", fully connected layers have none.
        leak: fraction of a membrane's potential that is left after one time step.
        surrogate: gradient of the spikes; None for `triangle()`.
        analog_input: whether the input is values, such as pixels, not spikes.
        neuron: "relu" replaces the neurons of the convolutions, for a comparison with the same network without spikes.
        reset: a neuron that fires goes back to 0 ("hard"), or loses the threshold ("soft").
        detach_reset: True if no gradient flows through the reset.
        max_spikes: most spikes of a neuron in a time step. With more than 1, each neuron rounds its current, and
            `leak`, `reset` and `detach_reset` must keep their defaults.
    """

    width: float = 1.0
    norm: Norm = "weight"
    leak: float = 0.5
    surrogate: Surrogate | None = None
    analog_input: bool = True
    neuron: Literal["lif", "relu"] = "lif"
    reset: Literal["hard", "soft"] = "hard"
    detach_reset: bool = True
    max_spikes: int = 1

    def __post_init__(self) -> None:
        if self.max_spikes > 1 and (self.leak, self.reset, self.detach_reset, self.neuron) != (
            0.5,
            "hard",
            True,
            "lif",
        ):
            raise ValueError(
                f"neurons with max_spikes={self.max_spikes} round their current: "
                "remove leak, reset, detach_reset and neuron"
            )


@dataclass(frozen=True, slots=True)
class Conv:
    """A convolution that is padded by half its kernel, norm and neurons."""

    channels: int
    kernel: int = 3
    stride: int = 1


@dataclass(frozen=True, slots=True)
class Block:
    """A residual block of two 3x3 convolutions, with addition. It has a projection if the shape changes."""

    channels: int
    stride: int = 1


@dataclass(frozen=True, slots=True)
class BinaryBlock(Block):
    """A residual block that adds its shortcut before the last neurons, so that its output is binary spikes."""

    bottleneck: bool = False

    @property
    def body(self) -> tuple[Conv, ...]:
        """The convolutions of the main branch."""
        if self.bottleneck:
            inner = max(1, self.channels // 4)
            return Conv(inner, 1), Conv(inner, 3, self.stride), Conv(self.channels, 1)
        return Conv(self.channels, 3, self.stride), Conv(self.channels)


@dataclass(frozen=True, slots=True)
class Custom:
    """Any modules from maps (T, B, C, H, W) to maps, such as a converted network.

    Attributes:
        build: makes the modules by name, from the channels of their input and the options.
        channels: channels of their output, at every width.
        stride: factor by which they reduce rows and columns, rounded up.
    """

    build: Callable[[int, BuildOptions], Mapping[str, nn.Module]]
    channels: int
    stride: int = 1


@dataclass(frozen=True, slots=True)
class Pool:
    """Maximum over 2x2 pixels."""


@dataclass(frozen=True, slots=True)
class GlobalPool:
    """Mean over the map."""


@dataclass(frozen=True, slots=True)
class Flatten:
    """Puts all features on one axis."""


@dataclass(frozen=True, slots=True)
class Linear:
    """A fully connected layer with neurons."""

    features: int


@dataclass(frozen=True, slots=True)
class Readout:
    """A fully connected layer, averaged over time."""

    classes: int


Layer = Conv | Block | Custom | Pool | GlobalPool | Flatten | Linear | Readout


def scale_width(layers: Sequence[Layer], width: float, min_channels: int = 2) -> tuple[Layer, ...]:
    """Give each hidden layer `width` times as many channels or features, and at least `min_channels`."""

    def scale(layer: Layer) -> Layer:
        match layer:
            case Conv() | Block():
                return replace(layer, channels=max(min_channels, round(layer.channels * width)))
            case Linear(features):
                return Linear(max(min_channels, round(features * width)))
        return layer

    return tuple(map(scale, layers))


def output_shape(layers: Sequence[Layer], channels: int, side: int) -> tuple[int, int]:
    """Channels or features, and rows and columns, of the layers' output. The side is 0 if the input is too small."""
    for layer in layers:
        match layer:
            case Conv() | Block() | Custom():
                channels, side = layer.channels, -(-side // layer.stride)
            case Pool():
                side //= 2
            case GlobalPool():
                side = min(side, 1)
            case Flatten():
                channels, side = channels * side**2, min(side, 1)
            case Linear(features) | Readout(features):
                channels = features
    return channels, side


def walk(layers: Sequence[Layer], channels: int, side: int) -> Iterator[tuple[Layer, int]]:
    """Each layer with the number of its input channels or features.

    Args:
        layers: the layers in order.
        channels: channels of the input.
        side: rows and columns of the input.

    Raises:
        ValueError: if the input is so small that a pool leaves no pixel.
    """
    if not output_shape(layers, channels, side)[1]:
        min_side = next(larger for larger in count(1) if output_shape(layers, channels, larger)[1])
        raise ValueError(f"expected an input of at least {min_side} rows and columns, got {side}")
    for layer in layers:
        yield layer, channels
        channels, side = output_shape([layer], channels, side)
