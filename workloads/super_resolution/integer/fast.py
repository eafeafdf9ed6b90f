"""The fast network: a few residual blocks at the size of the input, whose shortcuts carry spikes.

The host divides the image's detail by its local contrast. It multiplies the network's output by the contrast again, and
adds it to the bicubic result. So spikes serve faint and strong edges alike, and smooth areas get no grain.
"""

from __future__ import annotations

import json
import math
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import torch
from safetensors import SafetensorError
from torch import Tensor, nn

from neuro_engine.built_in import mark_workload_module
from neuro_engine.nesting import parse_json
from neurofed.errors import ConfigError, DataError
from workloads.super_resolution.common.bands import BANDS, measure_pixel_bands
from workloads.super_resolution.common.pretrained import STUDENTS
from workloads.super_resolution.common.weight_file import FAST_HEADER_KEY, read_weights, write_weights
from workloads.super_resolution.integer.graph import INPUT, Channels, ConvGraph, ConvNode, GraphConv
from workloads.super_resolution.integer.model import IntegerUpscaler, enlarge_bicubically
from workloads.super_resolution.photos.latent import local_contrast, local_mean

CONTRAST_FLOOR = 0.01
"""Added to the contrast before dividing by it: about one grey level."""
LOG_SHIFT, BAND_FACTOR, BRIGHTNESS_FACTOR = 2.5, 0.3, 2.0
"""They give the logarithm of the contrast, the bands and the brightness a size of about 1."""
INPUT_GAIN, INPUT_LIMIT = 64.0, 512
"""The inputs are multiplied by the gain, rounded, and clipped at the limit."""
_INPUTS = 6 + BANDS
_INNER_SPIKES, _TRUNK_SPIKES = 63, 255
_INNER_GAIN, _TRUNK_GAIN, _OUTPUT_GAIN = 8.0, 24.0, 0.25
"""The spikes, or the current, that an activation of 1 stands for."""
_TILE = 256
_HOST_REACH = 7
"""How many pixels far the host's filters see."""


@mark_workload_module
class ScaledConv(GraphConv):
    """Its parameters have the size that those of a ReLU network would have, so one learning rate suits all layers."""

    def __init__(self, node: ConvNode, input_gain: float, output_gain: float, initial_length: float) -> None:
        super().__init__(node)
        self._input_gain = input_gain
        self._output_gain = output_gain
        nn.init.normal_(self.weight, std=initial_length / math.sqrt(self.weight[0].numel()))

    def synapse_weights(self) -> tuple[Tensor, Tensor]:
        return self.weight * (self._output_gain / self._input_gain), self.bias * self._output_gain


@mark_workload_module
class FastUpscaler(IntegerUpscaler):
    """See `IntegerUpscaler`. It has `blocks` residual blocks of `width` channels."""

    def __init__(self, width: int, blocks: int, scale: int) -> None:
        super().__init__(_build_graph(width, blocks, scale), scale, reach=_HOST_REACH + 2 * blocks + 3, tile=_TILE)
        self.shape = {"width": width, "blocks": blocks, "scale": scale}

    def forward(self, x: Tensor) -> Tensor:
        """See `IntegerUpscaler`."""
        whole, contrast = self.encode_input(x[0])
        return enlarge_bicubically(x[0], self.scale).addcmul_(self.run_graph(whole), contrast)

    def encode_input(self, low: Tensor) -> tuple[Tensor, Tensor]:
        """The input of the core group for pixels (B, 3, h, w), and the factor on its output."""
        planes = low.contiguous()
        mean = local_mean(planes)
        detail = planes - mean
        contrast = local_contrast(detail)
        floored = contrast + CONTRAST_FLOOR
        inputs = [
            detail / floored,
            floored.log() + LOG_SHIFT,
            BRIGHTNESS_FACTOR * mean.mean(1, keepdim=True),
            torch.ones_like(contrast),  # shows where the padding begins
            BAND_FACTOR * measure_pixel_bands(low),
        ]
        whole = torch.cat(inputs, dim=1).mul_(INPUT_GAIN).round_().clamp_(-INPUT_LIMIT, INPUT_LIMIT)
        return whole, contrast


def _build_graph(width: int, blocks: int, scale: int) -> ConvGraph:
    def read(name: str) -> tuple[Channels]:
        return (Channels(name, 0, width),)

    trunk = "entry"
    entry = ConvNode((Channels(INPUT, 0, _INPUTS),), width, 5, _TRUNK_SPIKES)
    convs: dict[str, GraphConv] = {trunk: ScaledConv(entry, INPUT_GAIN, _TRUNK_GAIN, 0.7)}
    nn.init.constant_(convs[trunk].bias, 0.5)
    for block in range(1, blocks + 1):
        first = ConvNode(read(trunk), width, 3, _INNER_SPIKES)
        second = ConvNode(read(f"block{block}a"), width, 3, _TRUNK_SPIKES, skip=trunk)
        trunk = f"block{block}b"
        convs[f"block{block}a"] = ScaledConv(first, _TRUNK_GAIN, _INNER_GAIN, 1.0)
        convs[trunk] = ScaledConv(second, _INNER_GAIN, _TRUNK_GAIN, 0.1)
    convs["exit"] = ScaledConv(ConvNode(read(trunk), 3 * scale**2, 3, 0), _TRUNK_GAIN, _OUTPUT_GAIN, 1e-3)
    return ConvGraph(convs, INPUT_LIMIT)


def save_fast_network(path: Path, network: FastUpscaler, metadata: Mapping[str, Any]) -> None:
    """Write a network with binary16 weights. Raises `StorageError` if it cannot be written."""
    header = {FAST_HEADER_KEY: json.dumps(network.shape), "about": json.dumps(dict(metadata))}
    write_weights(path, network.graph.state_dict(), header, packed=False)


def load_fast_network(path: Path) -> FastUpscaler:
    """Read a network, in evaluation mode. Errors are those of `load_student`."""
    if not path.is_file():
        raise ConfigError(f"the upscaler's file {path} does not exist")
    try:
        weights, header = read_weights(path)
        shape = parse_json(header[FAST_HEADER_KEY])
        fits = shape["width"] == len(weights["entry.bias"]) and f"block{shape['blocks']}b.bias" in weights
        if not fits or shape["scale"] not in STUDENTS or not all(x.isfinite().all() for x in weights.values()):
            raise ValueError
        with torch.random.fork_rng(devices=[]):
            network = FastUpscaler(**shape)
        network.graph.load_state_dict(weights)
    except (SafetensorError, OSError, RuntimeError, KeyError, TypeError, ValueError):
        raise DataError(f"{path} is not a fast network's file; use one of `train-fast`, or --preset photos") from None
    return network.eval()
