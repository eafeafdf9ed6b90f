"""Describes a network for photos as an ONNX graph, with its time steps unrolled.

The input `image` is float32 (N, 3, H, W), RGB from 0 to 1. The output `enlarged` is (N, 3, S H, S W) for a
network of the scale S.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import torch

from neuro_engine.kernels.integer_check import choose_instructions
from neuro_engine.layers import SpikingConv2d
from neurofed.errors import ConfigError
from workloads.export.folder import Exportable
from workloads.export.samples import write_small_photos
from workloads.own_data import KINDS
from workloads.readers.exported.inputs import TileInput
from workloads.super_resolution.common.inference import TiledEnlarger, upscale_file
from workloads.super_resolution.common.onnx_builder import GraphBuilder, add_bands
from workloads.super_resolution.distilled.model import Student
from workloads.super_resolution.distilled.photo_student import CONTRAST_FLOOR, LOG_SHIFT, PhotoStudent, SpikingResNet
from workloads.super_resolution.esrgan.model import SpikingEsrgan
from workloads.super_resolution.esrgan.onnx_graph import add_esrgan
from workloads.super_resolution.integer.model import IntegerUpscaler
from workloads.super_resolution.integer.onnx_graph import add_network
from workloads.super_resolution.photos.latent import BLOCK
from workloads.super_resolution.photos.resize import enlarge

_EXACT_SUMS_LEVELS = 0.1
"""The limit of the mean difference, in grey levels, if the graph repeats the sums of the integer kernel exactly.

Only the filters before and after the network round differently. That changes a few pixels of a sample.
"""
_ROUNDED_SUMS_LEVELS = 0.5
"""The same for sums of floats, which ONNX Runtime adds in another order.

A membrane within rounding of its threshold then flips one spike, and that changes the later spikes around it. Such a
patch is up to a sixth of a sample, and differs by about 2 levels. A wrong weight does this to the whole image.
"""


def describe_upscaler(
    student: Student | IntegerUpscaler, origin: Mapping[str, object], denoise: bool | None = None
) -> Exportable:
    """The network for the exporter. `origin` begins its metadata, and `denoise` is as in `upscale_file`.

    Raises:
        ConfigError: if the student is a U-Net.
    """
    if not isinstance(student, PhotoStudent | IntegerUpscaler):
        raise ConfigError(
            "a U-Net student cannot be exported to ONNX; train one of residual blocks with --preset photos"
        )
    enlarger = student.build_enlarger()
    if isinstance(enlarger, TiledEnlarger):
        stride = BLOCK // enlarger.scale
        margin = enlarger.margin + enlarger.margin % 2
        tiles = TileInput(enlarger.scale, stride * enlarger.tile, stride * margin, 2 * stride, denoise)
    else:
        tiles = TileInput(enlarger.scale, enlarger.tile, enlarger.margin, denoise=denoise)

    def answer(file: Path, result: Path) -> dict[str, Any]:
        upscale_file(enlarger, file, result, denoise=denoise)
        return {"result": result.name}

    metadata = {**origin, "input": "(N, 3, rows, columns): RGB from 0 to 1", "scale": enlarger.scale}
    has_exact_sums = isinstance(student, IntegerUpscaler) and choose_instructions() is not None
    tolerance = _EXACT_SUMS_LEVELS if has_exact_sums else _ROUNDED_SUMS_LEVELS
    build = partial(build_graph, student)
    return Exportable(build, metadata, tiles, KINDS["images"], tolerance, write_small_photos, answer)


def build_graph(student: PhotoStudent | IntegerUpscaler) -> Any:
    """The `ModelProto` of the whole way from the image to the enlarged image."""
    g = GraphBuilder()
    low = g("Sub", g("Mul", "image", 2.0), 1.0)
    if isinstance(student, PhotoStudent):
        pixels = _add_student(g, student, low)
    elif isinstance(student, SpikingEsrgan):
        pixels = add_esrgan(g, student, low)
    else:
        pixels = add_network(g, student, low)
    g("Clip", g("Div", g("Add", pixels, 1.0), 2.0), 0.0, 1.0, name="enlarged")
    return g.build_model(student.build_enlarger().scale)


def _add_student(g: GraphBuilder, student: PhotoStudent, low: str) -> str:
    body = student.unet
    assert isinstance(body, SpikingResNet)
    scale = student.shape["scale"]
    y = _add_bicubic(g, low, scale)
    colours = g("Conv", y, torch.full((3, BLOCK**2, 1, 1), 1 / BLOCK**2), group=3)
    details = g("Sub", y, g("Gather", g.local_mean(colours), torch.arange(3).repeat_interleave(BLOCK**2), axis=1))
    unit = g.local_contrast(details)
    floored = g("Add", unit, CONTRAST_FLOOR)
    inputs = [g("Div", details, floored), g("Add", g("Log", floored), LOG_SHIFT)]
    if student.shape["bands"]:
        inputs.append(add_bands(g, colours))
    x = g("Concat", *inputs, axis=1)
    z = g("Add", y, g("Mul", unit, _add_residual(g, body, x, student.shape["steps"])))
    pixels = g("DepthToSpace", z, blocksize=BLOCK, mode="CRD")
    return g("Slice", pixels, [0, 0], g("Mul", g("Shape", "image", start=2), scale), [2, 3])  # whole blocks are more


def _add_bicubic(g: GraphBuilder, x: str, scale: int) -> str:
    """The enlarged image in the latent. ONNX's own Resize treats the border in another way than training did."""
    stride = BLOCK // scale
    side = stride + 4
    mirrored_end = [-1, -2, -3][: stride + 1]
    block = slice(2 * scale, 2 * scale + BLOCK)
    for axis in (2, 3):
        x = g("Concat", g("Gather", x, [1, 0], axis=axis), x, g("Gather", x, mirrored_end, axis=axis), axis=axis)
    impulses = enlarge(np.eye(side**2).reshape(side, side, -1), scale)[block, block]
    kernels = torch.from_numpy(impulses).float().reshape(BLOCK**2, 1, side, side)
    return g("Conv", x, kernels.repeat(3, 1, 1, 1), group=3, strides=[stride] * 2)


def _add_residual(g: GraphBuilder, body: SpikingResNet, x: str, steps: int) -> str:
    skips = _add_convolutions(g, body.entry, [x]) * steps
    spikes = _add_neurons(g, body.entry, skips)
    for a, b in body.pairs:
        branch = _add_convolutions(g, b, _add_neurons(g, a, _add_convolutions(g, a, spikes)))
        skips = [g("Add", *both) for both in zip(branch, skips, strict=True)]
        spikes = _add_neurons(g, b, skips)
    coarse = g("Conv", g.mean(spikes), body.exit.weight, body.exit.bias, pads=[1] * 4)
    return g("Add", coarse, g("Conv", g.mean(skips), body.fine.weight, body.fine.bias))


def _add_convolutions(g: GraphBuilder, layer: SpikingConv2d, inputs: list[str]) -> list[str]:
    weights = [g.value(part) for part in layer.synapse_weights()]
    return [g("Conv", x, *weights, pads=[1] * 4) for x in inputs]


def _add_neurons(g: GraphBuilder, layer: SpikingConv2d, currents: list[str]) -> list[str]:
    """LIF neurons with a hard reset."""
    spikes: list[str] = []
    membrane = currents[0]
    for current in currents:
        if spikes:
            membrane = g("Add", current, g("Mul", g("Mul", membrane, layer.neuron.leak), g("Sub", 1.0, spikes[-1])))
        spikes.append(g("CastLike", g("GreaterOrEqual", membrane, layer.neuron.threshold), 1.0))
    return spikes
