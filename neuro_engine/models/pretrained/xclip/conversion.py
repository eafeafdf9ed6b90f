"""Converts the publisher's tower to 8-bit weights. Only one layer's floats are in memory at a time."""

from __future__ import annotations

import functools
import json
import logging
from pathlib import Path
from typing import Final

import safetensors.torch
import torch
import torch.nn.functional as F
from torch import Tensor

from neuro_engine.layer_names import prefix_errors
from neuro_engine.models.pretrained.calibration_images import CALIBRATION_IMAGES, make_calibration_images
from neuro_engine.models.pretrained.header import MAX_XCLIP_BYTES, read_bytes, read_header
from neuro_engine.models.pretrained.relu_resnet import check_finite, read_tensors
from neuro_engine.models.pretrained.source import Source
from neuro_engine.models.pretrained.xclip.host import GELU_SLOPE, TowerHost
from neuro_engine.models.pretrained.xclip.layout import (
    METADATA_KEY,
    PATCHES,
    SIZE,
    SOURCE_PREFIX,
    VERSION,
    TowerLayout,
    list_source_layers,
)
from neuro_engine.models.pretrained.xclip.spiking import load_tower

_LOG = logging.getLogger(__name__)
_CALIBRATION_FRAMES: Final = 8
_MAX_WEIGHT: Final = 127
_SPREAD_FLOOR: Final = 0.1
"""This part of the mean spread is added to each channel's, because real videos excite other channels than photos."""
_EPSILON: Final = 1e-6


class _SourceFile:
    """The publisher's weights. Raises a `ValueError` unless the file has the whole tower."""

    def __init__(self, path: Path) -> None:
        self._path = path
        stored = read_header(path, MAX_XCLIP_BYTES).shapes
        shapes = {name.removeprefix(SOURCE_PREFIX): stored[name] for name in stored if name.startswith(SOURCE_PREFIX)}
        self.layout = TowerLayout.infer(shapes)
        for name, shape in self.layout.list_source_tensors().items():
            if shapes.get(name) != shape:
                raise ValueError(f"expected {name} of the shape {shape}; choose an X-CLIP with patches of 32 pixels")
        self.host_tensors = {name: self._read(name) for name in self.layout.list_host_tensors()}

    def read_layer(self, name: str) -> tuple[Tensor, Tensor]:
        """The weights (O, C) and the bias of a layer, as `TowerHost` needs them."""
        if name == PATCHES:
            return self._read(f"{name}.weight").flatten(1), torch.zeros(self.layout.width)
        weight = self._read(*(f"{part}.weight" for part in list_source_layers(name)))
        bias = self._read(*(f"{part}.bias" for part in list_source_layers(name)))
        if name.endswith("fc1"):
            return weight * GELU_SLOPE, bias * GELU_SLOPE
        if name.endswith("fc2"):
            return weight / GELU_SLOPE, bias
        return weight, bias

    def _read(self, *names: str) -> Tensor:
        tensors = read_tensors(self._path, [SOURCE_PREFIX + name for name in names])
        if not all(tensor.is_floating_point() for tensor in tensors.values()):
            raise ValueError("expected weights in floating point, got a quantised network")
        check_finite(tensors)
        return torch.cat([tensor.float() for tensor in tensors.values()])


def load_float_tower(source: Source) -> TowerHost:
    """The tower in float32, which the spiking one approximates. Errors are those of `convert_tower`."""
    file = _SourceFile(source.path)
    read_layer = functools.cache(file.read_layer)
    return TowerHost(file.layout, file.host_tensors, lambda name, x: F.linear(x, *read_layer(name)))


def convert_tower(source: Source) -> bytes:
    """The content of a file for `load_tower`. A file that is already converted is checked and returned.

    Raises:
        ValueError: if the source is no X-CLIP with patches of 32 pixels and finite weights.
    """
    with prefix_errors(source.name):
        if METADATA_KEY in read_header(source.path, MAX_XCLIP_BYTES).metadata:
            content = read_bytes(source.path)
        else:
            info = {"format": VERSION, "origin": source.name, "source_sha256": source.sha256, "licence": source.licence}
            tensors = _convert_layers(_SourceFile(source.path))
            content = safetensors.torch.save(tensors, {METADATA_KEY: json.dumps(info)})
        load_tower(content)
    return content


def _convert_layers(file: _SourceFile) -> dict[str, Tensor]:
    """Run the float tower on the calibration images, and convert each layer when its input arrives."""
    tensors = dict(file.host_tensors)
    block_ends = [f"{block}.mlp.fc2" for block in file.layout.list_blocks()]

    def convert_and_multiply(name: str, x: Tensor) -> Tensor:
        weight, bias = file.read_layer(name)
        if name == PATCHES:
            parts = {"weight": weight.half()}
        else:  # most outputs of a GELU are near 0, and need no spike unless they are centred
            parts = _round_layer(weight, bias, x.flatten(0, -2), centres=name not in block_ends)
        tensors.update({f"{name}.{part}": tensor for part, tensor in parts.items()})
        if name in block_ends:
            _LOG.info("converted %d of %d blocks", block_ends.index(name) + 1, len(block_ends))
        return F.linear(x, weight, bias)

    images = (255 * make_calibration_images(CALIBRATION_IMAGES, SIZE)).round().byte().movedim(1, 3)
    clips = images.reshape(-1, _CALIBRATION_FRAMES, SIZE, SIZE, 3)
    TowerHost(file.layout, file.host_tensors, convert_and_multiply).encode(clips)
    return tensors


def _round_layer(weight: Tensor, bias: Tensor, x: Tensor, *, centres: bool) -> dict[str, Tensor]:
    """The tensors of `TokenWeights` for inputs like x (N, C).

    A few channels are far larger than the rest. Their units share this range evenly between spikes and weights.
    """
    mean = x.mean(0)
    spread = (x - mean).square_().mean(0).sqrt() + _EPSILON
    column_sizes = weight.square().mean(0).sqrt()
    units = ((spread + _SPREAD_FLOOR * spread.mean()) / column_sizes.clamp_min(100 * _EPSILON)).sqrt()
    scaled = weight * units
    scale = scaled.abs().amax(1).clamp_min(_EPSILON**2) / _MAX_WEIGHT
    whole = scaled.div_(scale[:, None]).round_()
    centre = mean if centres else torch.zeros_like(mean)
    exact_at_mean = bias + weight @ mean - scale * (whole @ ((mean - centre) / units))
    return {"weight": whole.char(), "centre": centre, "gain": 1 / units, "scale": scale, "bias": exact_at_mean}
