"""The first weights of `spiking_resnet18` with batch norms: random ones, or those of a ReLU ResNet-18."""

from __future__ import annotations

from collections.abc import Iterator
from typing import cast

import torch
import torch.nn.functional as F
from torch import Tensor

from neuro_engine.layers import BatchNorm, BinaryResidual, SpikingLayer
from neuro_engine.models import Classifier
from neuro_engine.models.pretrained.layout import BlockLayout, ConvLayout
from neuro_engine.models.pretrained.relu_resnet import STEM_POOL, ReluResNet
from neuro_engine.norm_statistics import measure_norms

_RANDOM_LENGTH, _PRETRAINED_LENGTH = 2.0, 3.0
"""Mean length of a layer's filters. A batch norm follows, so it only decides how far a step of Adam turns them."""
_GAIN, _RESIDUAL_GAIN = 0.6, 0.2
"""Of the batch norms after random weights. With the lower one, a block begins near its shortcut."""
_LOWEST_BIAS = -0.3
"""In gains of its batch norm. With small images and few spikes, ImageNet's biases would silence the late layers."""
_FULL_RATE = 1.5
"""A neuron that fires in every step stands for so many times the root mean square of its layer's active ReLUs."""


@torch.no_grad()
def scale_random_weights(model: Classifier) -> None:
    """Give new weights the length and the gains with which all layers fire."""
    residual_layers = [block.body["conv2"] for block in list_blocks(model)]
    for layer in model.modules():
        if isinstance(layer, SpikingLayer):
            layer.weight.mul_(_RANDOM_LENGTH / _measure_length(layer.weight))
            get_norm(layer).weight.fill_(_RESIDUAL_GAIN if layer in residual_layers else _GAIN)


@torch.no_grad()
def copy_weights(model: Classifier, source: ReluResNet) -> None:
    """Copy the filters, gains and biases of all convolutions.

    Raises:
        ValueError: if the two networks differ in their channels.
    """
    for layer, conv in _pair_layers(model, source):
        if layer.weight.shape[:2] != conv.shape[:2]:
            raise ValueError(
                f"the pretrained {conv.name} has {conv.outputs} channels, but the network has {len(layer.weight)}; "
                "choose the workload.width of the pretrained network, or set workload.weights=random"
            )
        filters, kernel = source.get_parameter(f"{conv.name}.weight"), layer.weight.shape[2]
        first = 0 if kernel == conv.kernel else conv.kernel // 2  # on one pixel, the taps from the middle on are left
        taps = filters[:, :, first : first + kernel, first : first + kernel]
        layer.weight.copy_(taps * (_PRETRAINED_LENGTH / _measure_length(filters)))
        get_norm(layer).weight.copy_(source.get_parameter(f"{conv.norm_name}.weight"))
        get_norm(layer).bias.copy_(source.get_parameter(f"{conv.norm_name}.bias"))


@torch.no_grad()
def raise_biases(source: ReluResNet) -> None:
    """Raise the lowest biases of the batch norms, so that all layers are active on small images."""
    for conv in source.layout.convs():
        gain, bias = (source.get_parameter(f"{conv.norm_name}.{key}") for key in ("weight", "bias"))
        bias.clamp_(min=_LOWEST_BIAS * gain.abs())


@torch.no_grad()
def convert_weights(model: Classifier, source: ReluResNet, images: Tensor, steps: int) -> None:
    """`copy_weights`, scaled so that firing rates stand for the ReLUs' values on images (B, 3, S, S).

    It changes the biases and statistics of `source`.
    """
    raise_biases(source)
    copy_weights(model, source)
    units = _measure_units(source, images)
    projections = [block.projection for block in _list_source_blocks(source)]
    for layer, conv in _pair_layers(model, source):
        norm = get_norm(layer)
        norm.weight.div_(units[conv])
        norm.bias.div_(units[conv])
        if conv not in projections:  # once for each neuron: it then rounds its rate to the nearest, not down
            norm.bias.add_(0.5 / steps)


@torch.no_grad()
def measure_statistics(model: torch.nn.Module, inputs: Tensor) -> None:
    """Set the running statistics of all batch norms to those of one batch (T, B, 3, S, S)."""
    was_training = model.training
    measure_norms(model.train(), [(inputs, inputs.shape[1])])
    model.train(was_training)


def _measure_units(source: ReluResNet, images: Tensor) -> dict[ConvLayout, float]:
    """For each convolution, the value for which its neurons fire in every step.

    An identity shortcut adds its spikes unscaled, so all blocks of a stage share a unit. The first has the stem's.
    """
    source.train()  # ImageNet's statistics do not fit small images
    layout = source.layout
    x = source.convolve(layout.stem, images).relu()
    units = {layout.stem: _measure_unit(x)}
    x = F.max_pool2d(x, *STEM_POOL)
    for stage in layout.stages:
        summed = []
        for block in layout.blocks(stage):
            first, second = block.body
            inner = source.convolve(first, x).relu()
            skip = source.convolve(block.projection, x) if block.projection else x
            x = (source.convolve(second, inner) + skip).relu()
            units[first] = _measure_unit(inner)
            summed += [second, block.projection] if block.projection else [second]
        units |= dict.fromkeys(summed, units[layout.stem] if stage == 1 else _measure_unit(x))
    return units


def _measure_unit(values: Tensor) -> float:
    active = values[values > 0]
    return _FULL_RATE * active.square().mean().sqrt().item() if len(active) else 1.0


def _measure_length(filters: Tensor) -> Tensor:
    length: Tensor = filters.flatten(1).norm(dim=1).mean().clamp_min(1e-12)
    return length


def _pair_layers(model: Classifier, source: ReluResNet) -> Iterator[tuple[SpikingLayer, ConvLayout]]:
    yield cast(SpikingLayer, model.layers["conv1"]), source.layout.stem
    for ours, theirs in zip(list_blocks(model), _list_source_blocks(source), strict=False):  # ours may lack stage 4
        yield from zip(ours.body.values(), theirs.body, strict=True)
        if ours.shortcut is not None and theirs.projection:
            yield ours.shortcut, theirs.projection


def list_blocks(model: Classifier) -> list[BinaryResidual]:
    """The residual blocks, in order."""
    return [layer for layer in model.modules() if isinstance(layer, BinaryResidual)]


def _list_source_blocks(source: ReluResNet) -> list[BlockLayout]:
    return [block for stage in source.layout.stages for block in source.layout.blocks(stage)]


def get_norm(layer: SpikingLayer) -> BatchNorm:
    """The batch norm of a convolution."""
    return cast(BatchNorm, layer.norm)
