"""What fine-tuning needs of trainable stages: the moments of their layers' inputs, and a copy in whole numbers."""

from __future__ import annotations

import copy
from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

import torch
from torch import Tensor, nn

from neuro_engine.models.pretrained.convolution import ConvertedConv2d, ConvertedWeights, build_conv, hold_weights
from neuro_engine.models.pretrained.grid import round_weights
from neuro_engine.models.pretrained.spiking_resnet import INPUT_LIMIT, INPUT_STEP

_MAX_SAMPLED_POSITIONS = 4096
"""Positions in the feature maps of a batch from which moments are estimated."""
_COLOURS = 3


class InputMoments(NamedTuple):
    """The mean (I,) and the covariance (I, I) of a convolution's input channels."""

    mean: Tensor
    covariance: Tensor


def list_trainable_convs(module: nn.Module) -> list[ConvertedConv2d]:
    """The converted convolutions that have weights of their own."""
    return [layer for layer in module.modules() if isinstance(layer, ConvertedConv2d) and layer.row_scale is not None]


@torch.no_grad()
def measure_inputs(convs: Sequence[ConvertedConv2d], forward: Callable[[], object]) -> list[InputMoments]:
    """The moments of each convolution's input while `forward` runs the network once."""
    found: dict[ConvertedConv2d, InputMoments] = {}

    def measure(conv: ConvertedConv2d, x: Tensor) -> None:
        positions = x.movedim(2, -1).flatten(0, -2)
        positions = positions[:: max(1, len(positions) // _MAX_SAMPLED_POSITIONS)].float()
        mean = positions.mean(0)
        found[conv] = InputMoments(mean, (positions - mean).T @ (positions - mean) / len(positions))

    for conv in convs:
        conv.observe_input = partial(measure, conv)
    try:
        forward()
    finally:
        for conv in convs:
            conv.observe_input = None
    return [found[conv] for conv in convs]


class RoundedStages:
    """A frozen copy of trained stages. It is rounded as a conversion rounds, so it runs in the integer kernel.

    Raises:
        ValueError: if a weight is not finite.
    """

    def __init__(self, stages: Sequence[nn.Module]) -> None:
        self._pairs = [(conv, _round_conv(conv)) for stage in stages for conv in list_trainable_convs(stage)]
        self._versions = self._read_versions()
        self._stages = copy.deepcopy(list(stages), {id(conv): rounded for conv, rounded in self._pairs})

    def _read_versions(self) -> list[int]:
        return [
            tensor._version for conv, _ in self._pairs for tensor in conv._parameters.values() if tensor is not None
        ]

    @property
    def is_outdated(self) -> bool:
        """Whether torch has changed a weight of the original since. It does not see a change through NumPy."""
        return self._read_versions() != self._versions

    def connect(self) -> list[nn.Module]:
        """The stages. Their layers count where the original ones would now, under the same names."""
        for conv, rounded in self._pairs:
            vars(rounded).update(name=conv.name, trace=conv.trace, _deferred=conv._deferred, precision=conv.precision)
        return self._stages


@torch.no_grad()
def _round_conv(conv: ConvertedConv2d) -> nn.Module:
    weight, bias = conv.synapse_weights()
    assert bias is not None
    weight, bias, name = weight.cpu(), bias.cpu(), conv.layout.name
    if not (weight.isfinite().all() and bias.isfinite().all()):
        raise ValueError(f"{conv.name}: a weight is not finite; train again with a lower learning rate")
    takes_pixels = conv.layout.inputs == _COLOURS
    whole, scale, bias, _ = round_weights(conv.layout, weight, bias, 0 if takes_pixels else conv.input_spikes)
    held = hold_weights(whole, scale, round(INPUT_LIMIT / INPUT_STEP) if takes_pixels else conv.input_spikes)
    weights = ConvertedWeights({name: held}, {f"{name}.bias": bias})
    rounded = build_conv(conv.layout, weights, conv.neuron.max_spikes, trainable=False)
    rounded.analog_input, rounded.input_spikes = conv.analog_input, conv.input_spikes
    return rounded.eval().to(conv.weight.device)
