"""The first weights of `spiking_resnet18` with integer spikes. Each count stands for a multiple of a ReLU's value."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import cast

import torch
import torch.nn.functional as F
from torch import Tensor

from neuro_engine.layers import SpikingLayer
from neuro_engine.models import Classifier
from neuro_engine.synapse import ConvSynapse
from workloads.image_classification.binary_resnet.model import get_norm, list_blocks

_PRIOR_VALUES = 16
"""A channel's mean square is drawn to that of all channels, as if it had so many more active values."""
_MAX_SPREAD = 4.0
"""Largest factor between a channel's unit and the common one."""


@dataclass(slots=True)
class _Population:
    """Neurons whose spikes have the same units: identity shortcuts add those of a whole stage.

    Attributes:
        writers: the layers whose currents they get.
        readers: the layers that get their spikes.
        values: what ReLUs in their place put out (B, C, H, W).
    """

    writers: list[SpikingLayer]
    readers: list[SpikingLayer] = field(default_factory=list)
    values: list[Tensor] = field(default_factory=list)


@torch.no_grad()
def scale_to_counts(model: Classifier, images: Tensor, max_spikes: int) -> None:
    """Turn weights for ReLUs into those for neurons that round. The `images` (B, 3, S, S) choose the units."""
    for population in _run_with_relus(model, images):
        units = _choose_units(population.values, max_spikes)
        for layer in population.writers:
            get_norm(layer).weight.div_(units)
            get_norm(layer).bias.div_(units)
        relative = units / units.square().mean().sqrt()  # the next batch norm removes a common factor
        for layer in population.readers:
            layer.weight.mul_(relative[:, None, None])
    model.get_parameter("layers.readout.weight").div_(max_spikes)


def _run_with_relus(model: Classifier, images: Tensor) -> list[_Population]:
    stem = cast(SpikingLayer, model.layers["conv1"])
    x = F.max_pool2d(_compute_current(stem, images).relu(), 2)
    stage = _Population([stem], values=[x])
    populations = [stage]
    for block in list_blocks(model):
        first, second = block.body.values()
        stage.readers.append(first)
        inner = _compute_current(first, x).relu()
        populations.append(_Population([first], [second], [inner]))
        if block.shortcut is not None:
            stage.readers.append(block.shortcut)
            x = _compute_current(block.shortcut, x)
            stage = _Population([block.shortcut])
            populations.append(stage)
        x = (_compute_current(second, inner) + x).relu()
        stage.writers.append(second)
        stage.values.append(x)
    return populations


def _compute_current(layer: SpikingLayer, x: Tensor) -> Tensor:
    """With the statistics of these images, because ImageNet's do not fit small ones."""
    synapse, norm = cast(ConvSynapse, layer.synapse), get_norm(layer)
    return F.batch_norm(synapse.current(x, layer.weight, None), None, None, norm.weight, norm.bias, training=True)


def _choose_units(maps: list[Tensor], max_spikes: int) -> Tensor:
    """For each channel, the value of one spike."""
    squares = torch.stack([x.square().sum((0, 2, 3)) for x in maps]).sum(0)
    active = torch.stack([x.count_nonzero((0, 2, 3)) for x in maps]).sum(0)
    common = squares.sum() / active.sum() if active.any() else squares.new_ones(())
    own = (squares + _PRIOR_VALUES * common) / (active + _PRIOR_VALUES)
    typical = own.clamp(common / _MAX_SPREAD**2, common * _MAX_SPREAD**2).sqrt()
    return typical * _choose_range(max_spikes) / max_spikes


def _choose_range(max_spikes: int) -> float:
    """The value of the top count, in root mean squares of the active ReLUs: 2.25 for 4 spikes, and 3.5 for 15.

    With more spikes, rounding costs less, so fewer values need to be clipped.
    """
    return float(2.25 * (max_spikes / 4) ** (1 / 3))
