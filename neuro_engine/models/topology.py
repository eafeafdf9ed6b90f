"""Layers of a feed-forward network as data, so that one description serves every library that is compared."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace


@dataclass(frozen=True, slots=True)
class Conv:
    """A 3x3 convolution, norm and neurons."""

    channels: int


@dataclass(frozen=True, slots=True)
class Block:
    """A residual block of two such convolutions, with addition. It has a projection if the shape changes."""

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


Layer = Conv | Block | Pool | GlobalPool | Flatten | Linear | Readout


def scaled(layer: Layer, width: float) -> Layer:
    """A hidden layer with `width` times as many channels or features, and at least two."""
    match layer:
        case Conv() | Block():
            return replace(layer, channels=max(2, round(layer.channels * width)))
        case Linear(features):
            return Linear(max(2, round(features * width)))
    return layer


def walk(layers: Sequence[Layer], channels: int, side: int) -> Iterator[tuple[Layer, int]]:
    """Each layer with the number of its input channels or features.

    Args:
        layers: the layers in order.
        channels: channels of the input.
        side: rows and columns of the input.

    Raises:
        ValueError: if the input is so small that a pool leaves no pixel.
    """
    inputs, now = channels, side
    for layer in layers:
        yield layer, inputs
        match layer:
            case Conv(outputs):
                inputs = outputs
            case Block(outputs, stride):
                inputs, now = outputs, -(-now // stride)
            case Pool():
                now //= 2
            case GlobalPool():
                now = 1
            case Flatten():
                inputs *= now**2
            case Linear(features):
                inputs = features
        if not now:
            pools = sum(isinstance(one, Pool) for one in layers)
            raise ValueError(f"expected an input of at least {2**pools} rows and columns for {pools} pools, got {side}")
