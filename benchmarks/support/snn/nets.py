"""The networks on which libraries are compared, as data, with their batches and their optimizer."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

import torch
from torch import Tensor

from neuro_engine.models import find_backbone, topology
from neuro_engine.models.topology import Conv, Flatten, Layer, Linear, Pool, Readout


@dataclass(frozen=True, slots=True)
class Net:
    """A topology and the size of a step.

    Attributes:
        name: name in the rows.
        channels: channels of the input.
        side: rows and columns of the input.
        steps: number of time steps T.
        batch: number of samples B.
        constant: True if the input has the same values at all time steps, False if it consists of events.
        layers: the layers in order.
    """

    name: str
    channels: int
    side: int
    steps: int
    batch: int
    constant: bool
    layers: tuple[Layer, ...]

    def walk(self) -> Iterator[tuple[Layer, int]]:
        """Each layer with the number of its input channels or features."""
        return topology.walk(self.layers, self.channels, self.side)

    @property
    def classes(self) -> int:
        """Number of outputs of the readout."""
        return next(layer.classes for layer in self.layers if isinstance(layer, Readout))


_VGG = (Conv(64), Conv(64), Pool(), Conv(128), Conv(128), Pool(), Flatten(), Linear(256), Readout(10))
_DVS = (*(Conv(64), Pool()) * 5, Flatten(), Readout(11))
_SEW_BACKBONE = find_backbone("sew_resnet18")
_SEW = (*_SEW_BACKBONE.layers, *_SEW_BACKBONE.head, Readout(10))

NETS = (
    Net("a: VGG-like 32x32", channels=3, side=32, steps=4, batch=32, constant=True, layers=_VGG),
    Net("b: DVS-like 64x64", channels=2, side=64, steps=16, batch=8, constant=False, layers=_DVS),
    Net("c: SEW-ResNet-18", channels=3, side=32, steps=4, batch=8, constant=True, layers=_SEW),
)


def sgd(parameters: Iterable[Tensor]) -> torch.optim.Optimizer:
    """The optimizer of all measured steps."""
    return torch.optim.SGD(parameters, lr=1e-3, momentum=0.9)


def batch(net: Net, seed: int = 0) -> tuple[Tensor, Tensor]:
    """Random inputs (T, B, C, H, W), which use the same memory for all T if constant, and class numbers (B,)."""
    generator = torch.Generator().manual_seed(seed)
    shape = (net.batch, net.channels, net.side, net.side)
    if net.constant:
        inputs = torch.randn(shape, generator=generator).expand(net.steps, *shape)
    else:
        inputs = (torch.rand((net.steps, *shape), generator=generator) < 0.1).float()
    return inputs, torch.randint(net.classes, (net.batch,), generator=generator)
