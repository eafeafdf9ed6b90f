"""Converts IMDN to integer spikes, by one least-squares fit for each layer.

A layer is fitted to the source's current, from the spikes of the converted layers before it. So it makes up for their
errors, above all for the negative slope of the leaky ReLUs, which neurons lack.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator, Mapping
from pathlib import Path

import numpy as np
import torch
import torch.nn.functional as F
from safetensors.torch import save
from torch import Tensor

from neuro_engine.spike_units import round_to_spikes
from workloads.readers.images import read_image
from workloads.super_resolution.common.published import check_shapes
from workloads.super_resolution.integer import imdn
from workloads.super_resolution.integer.graph import INPUT, ConvNode, gather_channels
from workloads.super_resolution.photos.images import Image
from workloads.super_resolution.photos.latent import BLOCK, CHANNELS
from workloads.super_resolution.photos.patch_dataset import PatchDataset
from workloads.super_resolution.photos.resize import shrink

CALIBRATION_FILE = Path(__file__).parents[1] / "calibration.png"
"""The result of `draw_calibration_patches` for the free images."""
PATCH_SIDE = 24
_PATCHES, _PATCHES_AT_ONCE = 128, 4
_NEGATIVE_SLOPE, _WHITE = 0.05, 255.0
_RIDGE = 0.003
_SIGNED_HEADROOM = 1.2
_OUTPUT_GAIN = 4.0
"""In grey levels. Training changes the last layers by the size of their errors, not by that of the image."""
_LOG = logging.getLogger(__name__)


def draw_calibration_patches(dataset: PatchDataset) -> Image:
    """Reduced patches, one below the other. Their colours are exchanged, so that all hues occur."""
    rng = np.random.default_rng(0)
    return np.vstack([shrink(patch[..., rng.permutation(3)], BLOCK) for patch in dataset.draw(_PATCHES, rng)])


def list_source_shapes(width: int, blocks: int) -> dict[str, tuple[int, ...]]:
    """The shape of each tensor in the source's `state_dict`."""
    passed = width - width // 4
    layers = {"0": (width, 3, 3), f"1.sub.{blocks}": (width, width, 3), "2": (CHANNELS, width, 3)}
    for block in (f"1.sub.{index}" for index in range(blocks)):
        layers[f"{block}.conv1.0"] = width, width, 3
        layers[f"{block}.conv2.0"] = layers[f"{block}.conv3.0"] = width, passed, 3
        layers[f"{block}.conv4"] = width // 4, passed, 3
        layers[f"{block}.conv1x1"] = width, width, 1
    shapes: dict[str, tuple[int, ...]] = {}
    for name, (outputs, inputs, side) in layers.items():
        shapes[f"model.{name}.weight"] = outputs, inputs, side, side
        shapes[f"model.{name}.bias"] = (outputs,)
    return shapes


def iter_source_currents(source: Mapping[str, Tensor], image: Tensor) -> Iterator[tuple[str, Tensor]]:
    """Run the source on pixels from 0 to 1. Yields what each converted layer stands for; the last is the result."""

    def convolve(name: str, x: Tensor) -> Tensor:
        weight = source[f"model.{name}.weight"]
        return F.conv2d(x, weight, source[f"model.{name}.bias"], padding=int(weight.shape[-1]) // 2)

    width, blocks = _find_size(source)
    trunk = first = convolve("0", image)
    yield "entry", trunk
    for block in range(blocks):
        kept = []
        passed = trunk
        for number, letter in enumerate("abc", 1):
            current = convolve(f"1.sub.{block}.conv{number}.0", passed)
            yield f"block{block + 1}{letter}", current
            part, passed = torch.split(F.leaky_relu(current, _NEGATIVE_SLOPE), [width // 4, width - width // 4], dim=1)
            kept.append(part)
        kept.append(convolve(f"1.sub.{block}.conv4", passed))
        yield f"block{block + 1}d", kept[-1]
        trunk = trunk + convolve(f"1.sub.{block}.conv1x1", torch.cat(kept, dim=1))
        yield f"block{block + 1}mix", trunk
    current = convolve(f"1.sub.{blocks}", trunk)
    yield "tail", current
    yield "exit", convolve("2", current + first)


def _find_size(source: Mapping[str, Tensor]) -> tuple[int, int]:
    width = int(source["model.0.bias"].numel()) if "model.0.bias" in source else 0
    return width, sum(key.endswith("conv1x1.bias") for key in source)


def _check_source(source: Mapping[str, Tensor]) -> None:
    expected = list_source_shapes(*_find_size(source))
    check_shapes(source, expected, "IMDN without attention", "imdn_baseline.pth of NTIRE 2022")
    imdn.check_size(*_find_size(source))


@torch.no_grad()
def convert_imdn(source: Mapping[str, Tensor]) -> bytes:
    """The file for `load_imdn`. Raises a `ValueError` if the tensors are not those of such a network."""
    _check_source(source)
    width, blocks = _find_size(source)
    nodes = imdn.list_nodes(width, blocks)
    patches = read_image(CALIBRATION_FILE).reshape(-1, PATCH_SIDE, PATCH_SIDE, 3)[: 2 * width]
    maps = {INPUT: torch.tensor(patches).movedim(3, 1)}
    tensors: dict[str, Tensor] = {}
    for done, (name, current) in enumerate(iter_source_currents(source, maps[INPUT] / _WHITE), 1):
        if not current.square().sum().isfinite():
            raise ValueError(f"the output of its layer {name} is not finite: use undamaged weights")
        node = nodes[name]
        if node.skip:
            layers = {name: node, node.skip: nodes[node.skip]}
            tensors |= _fit_layers(layers, maps, _WHITE * current, torch.full((CHANNELS,), _OUTPUT_GAIN))
            continue
        target = _code_in_spikes(name, node, current)
        tensors |= _fit_layers({name: node}, maps, target, _measure_deviation(_to_rows(target)))
        x = gather_channels(maps, node.sources).float()
        fitted = F.conv2d(x, tensors[f"{name}.base_weight"], tensors[f"{name}.base_bias"], padding=node.side // 2)
        maps[name] = round_to_spikes(fitted, node.max_spikes).byte()
        if done % 10 == 0:
            _LOG.info("converted %d of %d layers", done, len(nodes))
    return save({key: tensor.clone(memory_format=torch.contiguous_format) for key, tensor in tensors.items()})


def _code_in_spikes(name: str, node: ConvNode, current: Tensor) -> Tensor:
    """The current in units of spikes. A map with a resting channel has only its strongest principal components."""
    rows = _to_rows(current)
    if node.max_spikes == imdn.INNER_SPIKES:
        coded = rows * (node.max_spikes / rows.amax(0).maximum(_measure_deviation(rows)).clamp_min(1e-12))
    else:
        rows = rows - rows.mean(0)
        if imdn.has_resting_channel(name):
            rows = rows @ torch.linalg.eigh((rows.T @ rows).double()).eigenvectors.float().flip(1)[:, : node.outputs]
            rows[:, -1] = 0
        peaks = rows.abs().amax(0)
        peaks = _SIGNED_HEADROOM * peaks.clamp_min(1e-3 * peaks.max() + 1e-12)
        coded = imdn.RESTING_SPIKES + rows * ((imdn.RESTING_SPIKES - 1) / peaks)
    return coded.view(len(current), *current.shape[2:], node.outputs).movedim(3, 1)


def _fit_layers(
    nodes: Mapping[str, ConvNode], maps: dict[str, Tensor], target: Tensor, output_gain: Tensor
) -> dict[str, Tensor]:
    """The tensors of `ConvertedConv` for layers whose currents add up to the target."""
    tensors = {}
    inputs = []
    for name, node in nodes.items():
        x = gather_channels(maps, node.sources).float()
        deviation = _measure_deviation(_to_rows(x))
        gain = (deviation > 0) / deviation.clamp_min(max(1.0, float(deviation.median()) / 4))
        tensors[f"{name}.input_mean"] = _to_rows(x).mean(0).view(-1, 1, 1)
        tensors[f"{name}.input_gain"] = gain.view(-1, 1, 1)
        tensors[f"{name}.output_gain"] = output_gain
        if imdn.has_resting_channel(node.sources[-1].map):
            x[:, :-1] -= imdn.RESTING_SPIKES
        inputs.append((x, node.side))
    weights, bias = _solve_ridge(inputs, target)
    for (name, node), weight in zip(nodes.items(), weights, strict=True):
        if imdn.has_resting_channel(node.sources[-1].map):
            weight[:, -1] -= weight[:, :-1].sum(1)
        tensors[f"{name}.base_weight"] = weight
        tensors[f"{name}.base_bias"] = bias / len(nodes)
    return tensors


def _solve_ridge(inputs: list[tuple[Tensor, int]], target: Tensor) -> tuple[list[Tensor], Tensor]:
    """The weights for each map and side of a kernel, and their common bias."""
    mean = torch.cat([_to_rows(x.mean(0, keepdim=True), side).mean(0) for x, side in inputs])
    target_mean = _to_rows(target).mean(0)
    gram = _RIDGE * target[:, 0].numel() * torch.eye(len(mean), dtype=torch.float64)
    moments = torch.zeros(len(mean), len(target_mean), dtype=torch.float64)
    for start in range(0, len(target), _PATCHES_AT_ONCE):
        part = slice(start, start + _PATCHES_AT_ONCE)
        rows = torch.cat([_to_rows(x[part], side) for x, side in inputs], dim=1).sub_(mean).numpy()
        gram += torch.from_numpy(rows.T @ rows)  # NumPy computes only one triangle
        moments += torch.from_numpy(rows.T @ (_to_rows(target[part]) - target_mean).numpy())
    solution = torch.linalg.solve(gram, moments).float()
    parts = solution.T.split([x.shape[1] * side**2 for x, side in inputs], dim=1)
    weights = [w.unflatten(1, (side, side, -1)).movedim(3, 1) for w, (_, side) in zip(parts, inputs, strict=True)]
    return weights, target_mean - mean @ solution


def _to_rows(x: Tensor, side: int = 1) -> Tensor:
    """The window around each pixel of (B, C, H, W), as (B H W, side side C)."""
    pixels = x.movedim(1, 3)
    if side > 1:
        pixels = F.pad(pixels, (0, 0, *[side // 2] * 4)).unfold(1, side, 1).unfold(2, side, 1).movedim(3, 5)
    return pixels.reshape(-1, side * side * x.shape[1])


def _measure_deviation(rows: Tensor) -> Tensor:
    return (rows - rows.mean(0)).square_().mean(0).sqrt()  # `std` is slow along this axis
