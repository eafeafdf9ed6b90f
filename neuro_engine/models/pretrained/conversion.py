"""Converts a ResNet to spikes, layer after layer, with the ReLU network beside it as the target.

All neurons fire at 0.5 and lose 1 with each spike, so they round their current. What a spike stands for in each channel
is part of the weights. The weights of a neuron are multiples of a power of two, so that float32 adds its inputs without
rounding. So an image gives the same spikes in any batch, with any kernel and on any CPU.
"""

from __future__ import annotations

import logging
from typing import NamedTuple

import safetensors.torch
import torch
import torch.nn.functional as F
from torch import Tensor

from neuro_engine.layer_names import prefix_errors
from neuro_engine.models.backbone import prepare_input
from neuro_engine.models.pretrained.calibration_images import CALIBRATION_IMAGES, make_calibration_images
from neuro_engine.models.pretrained.converted import load_backbone
from neuro_engine.models.pretrained.grid import round_to_steps, round_weights
from neuro_engine.models.pretrained.header import read_bytes, read_header
from neuro_engine.models.pretrained.info import (
    DEFAULT_SPIKES,
    MAX_SPIKES,
    METADATA_KEY,
    STEM_SPIKES,
    BackboneInfo,
)
from neuro_engine.models.pretrained.layout import BlockLayout, ConvLayout
from neuro_engine.models.pretrained.relu_resnet import STEM_POOL, ReluResNet, halve_maps, load_relu_network
from neuro_engine.models.pretrained.source import Source, find_source
from neuro_engine.models.pretrained.spiking_resnet import SpikePool, round_input
from neuro_engine.spike_units import fit_bias, fit_units, round_to_spikes

_LOG = logging.getLogger(__name__)
_CLIP_HEADROOM = 1.5
"""Real photos drive CLIP's neurons much harder than the calibration images do. So its spikes stand for more."""


def convert_backbone(name: str | Source, *, max_spikes: int = DEFAULT_SPIKES) -> bytes:
    """Convert a pretrained ResNet to spikes, and return the content of a file for `load_backbone`.

    A machine always gives the same bytes. Another CPU may round otherwise, so keep the file.

    Args:
        name: a name on the hub, or a safetensors file with timm's keys. A converted file is checked and returned.
        max_spikes: most spikes of a neuron in its one time step.

    Raises:
        ValueError: if `max_spikes` is out of range or not that of a converted file, or the weights cannot be loaded.
    """
    if not 1 <= max_spikes <= MAX_SPIKES:
        raise ValueError(f"expected from 1 to {MAX_SPIKES} spikes in a step, got {max_spikes}")
    source = name if isinstance(name, Source) else find_source(name)
    if METADATA_KEY in read_header(source.path).metadata:
        content = read_bytes(source.path)
    else:
        network = load_relu_network(source)
        images = prepare_input(make_calibration_images(CALIBRATION_IMAGES, source.input.size), source.input)
        info = BackboneInfo(source.name, source.sha256, source.licence, max_spikes, source.input, network.layout)
        content = safetensors.torch.save(convert_resnet(network, images, max_spikes), info.to_metadata())
    with prefix_errors(source.name):
        if (found := load_backbone(content).info.max_spikes) != max_spikes:
            raise ValueError(f"it is converted for {found} spikes in a step, not {max_spikes}; choose {found}")
    return content


@torch.no_grad()
def convert_resnet(network: ReluResNet, images: Tensor, max_spikes: int) -> dict[str, Tensor]:
    """The tensors of the spiking network, calibrated on scaled images (B, 3, H, W)."""
    converter, layout = _Converter(network, max_spikes), network.layout
    x = converter.convert_stem(images.contiguous(memory_format=torch.channels_last))
    for stage in layout.stages:
        for block in layout.blocks(stage):
            x = converter.convert_block(block, x)
        converter.tensors[f"layer{stage}.units"] = x.units
        _LOG.info("converted %d of %d stages", stage, len(layout.stages))
    if network.pool:
        converter.tensors |= {name: tensor.half() for name, tensor in network.pool.tensors.items()}
    return converter.tensors


class _LayerOutput(NamedTuple):
    """A layer's output in both networks (B, C, H, W), the activation that a spike stands for (C,), and its limit."""

    activations: Tensor
    spikes: Tensor
    units: Tensor
    max_spikes: int


def _pool(x: _LayerOutput) -> _LayerOutput:
    pool = SpikePool(x.max_spikes)
    return _LayerOutput(halve_maps(x.activations), pool(x.spikes[None])[0], x.units / pool.gain, pool.max_spikes)


class _Converter:
    def __init__(self, network: ReluResNet, max_spikes: int) -> None:
        self.tensors: dict[str, Tensor] = {}
        self._network, self._max_spikes = network, max_spikes
        self._steps: dict[ConvLayout, Tensor] = {}

    def convert_stem(self, images: Tensor) -> _LayerOutput:
        layout, x = self._network.layout, _LayerOutput(images, round_input(images), torch.ones(3), 0)
        if layout.embedding:
            for conv in layout.stem_convs:
                x = self._convert_layer(conv, x, in_stem=True)
            return _pool(x)
        conv = layout.stem
        target = F.max_pool2d(self._network.convolve(conv, images), *STEM_POOL)  # ReLU and rounding keep the order
        units = fit_units(target, STEM_SPIKES)
        current = F.max_pool2d(self._convert_synapse(conv, x, units), *STEM_POOL)
        return self._fire(conv, current, target, units, STEM_SPIKES)

    def convert_block(self, block: BlockLayout, x: _LayerOutput) -> _LayerOutput:
        inner, last = x, block.body[-1]
        for conv in block.body[:-1]:
            inner = self._convert_layer(conv, inner)
        if block.pools:
            inner, x = _pool(inner), _pool(x)
        target = self._network.convolve(last, inner.activations)
        target += self._network.convolve(block.projection, x.activations) if block.projection else x.activations
        units = self._fit_units(target)
        current = self._convert_synapse(last, inner, units)
        if block.projection:
            current += self._convert_synapse(block.projection, x, units)
        else:
            factor = self.tensors[f"{block.name}.shortcut"] = x.units / units
            current.addcmul_(x.spikes, factor.view(-1, 1, 1))
        return self._fire(last, current, target, units, self._max_spikes)

    def _fit_units(self, target: Tensor) -> Tensor:
        return fit_units(target, self._max_spikes) * (_CLIP_HEADROOM if self._network.layout.embedding else 1.0)

    def _convert_layer(self, conv: ConvLayout, x: _LayerOutput, *, in_stem: bool = False) -> _LayerOutput:
        target = self._network.convolve(conv, x.activations)
        max_spikes = STEM_SPIKES if in_stem else self._max_spikes
        units = fit_units(target, max_spikes) if in_stem else self._fit_units(target)
        return self._fire(conv, self._convert_synapse(conv, x, units), target, units, max_spikes)

    def _convert_synapse(self, conv: ConvLayout, x: _LayerOutput, units: Tensor) -> Tensor:
        """Store the weights from spikes to a current in `units`, and return that current."""
        weight, bias = self._network.fold(conv)
        weight, bias = weight * x.units.view(-1, 1, 1) / units.view(-1, 1, 1, 1), bias / units
        whole, scale, bias, self._steps[conv] = round_weights(conv, weight, bias, x.max_spikes)
        for key, tensor in {"weight": whole, "scale": scale, "bias": bias}.items():
            self.tensors[f"{conv.name}.{key}"] = tensor
        return F.conv2d(x.spikes, whole * scale.view(-1, 1, 1, 1), bias, conv.stride, conv.kernel // 2)

    def _fire(self, conv: ConvLayout, current: Tensor, target: Tensor, units: Tensor, max_spikes: int) -> _LayerOutput:
        """Correct the bias of `conv`, and fire its neurons. `target` is the ReLU's input."""
        correction = round_to_steps(fit_bias(current[None], target.relu_(), units, max_spikes), self._steps[conv])
        self.tensors[f"{conv.name}.bias"] += correction
        spikes = round_to_spikes(current.add_(correction.view(-1, 1, 1)), max_spikes)
        return _LayerOutput(target, spikes, units, max_spikes)
