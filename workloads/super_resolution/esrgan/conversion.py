"""Converts Real-ESRGAN to signed spikes. The most spikes of a channel stand for its peak on the calibration patches."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

import numpy as np
import torch
import torch.nn.functional as F
from safetensors.torch import save
from torch import Tensor

from workloads.readers.images import read_image
from workloads.super_resolution.common.published import check_shapes
from workloads.super_resolution.esrgan.model import MAX_SPIKES, check_size, list_layer_names
from workloads.super_resolution.integer.conversion import CALIBRATION_FILE, PATCH_SIDE
from workloads.super_resolution.photos.degradation import degrade_mildly
from workloads.super_resolution.photos.latent import CHANNELS

_WHITE = 255.0
_MIN_PEAK_SHARE = 1 / 16
"""Of a layer's median peak. A channel that is almost silent on these patches may not be so on other images."""


def list_source_shapes(width: int, hidden: int) -> dict[str, tuple[int, ...]]:
    """The shape of each tensor in the source's `state_dict`, if so many layers have PReLUs."""
    shapes: dict[str, tuple[int, ...]] = {}
    for index in range(hidden + 1):
        outputs = width if index < hidden else CHANNELS
        shapes[f"body.{2 * index}.weight"] = outputs, width if index else 3, 3, 3
        shapes[f"body.{2 * index}.bias"] = (outputs,)
        if index < hidden:
            shapes[f"body.{2 * index + 1}.weight"] = (width,)
    return shapes


def iter_source_outputs(source: Mapping[str, Tensor], image: Tensor) -> Iterator[Tensor]:
    """Run the source on pixels from 0 to 1. The last output is what it adds to each pixel, (B, 48, h, w)."""
    x = image.contiguous(memory_format=torch.channels_last)
    for index in range(_find_size(source)[1] + 1):
        x = F.conv2d(x, source[f"body.{2 * index}.weight"], source[f"body.{2 * index}.bias"], padding=1)
        if (slopes := source.get(f"body.{2 * index + 1}.weight")) is not None:
            x = F.prelu(x, slopes)
        yield x


def check_source(source: Mapping[str, Tensor]) -> None:
    """Raise a `ValueError` unless the tensors are those of such a network."""
    expected = list_source_shapes(*_find_size(source))
    check_shapes(source, expected, "the small Real-ESRGAN", "realesr-general-x4v3.pth")
    check_size(*_find_size(source))


@torch.no_grad()
def convert_esrgan(source: Mapping[str, Tensor]) -> bytes:
    """The file for `load_esrgan`. Raises a `ValueError` if the tensors are not those of such a network."""
    check_source(source)
    names = list_layer_names(_find_size(source)[1])
    tensors = {}
    for index, (name, output) in enumerate(zip(names, iter_source_outputs(source, _read_patches()), strict=True)):
        peaks = output.abs().amax((0, 2, 3))
        if not peaks.isfinite().all():
            raise ValueError(f"the output of its layer {name} is not finite: use undamaged weights")
        tensors[f"{name}.weight"] = source[f"body.{2 * index}.weight"]
        tensors[f"{name}.bias"] = source[f"body.{2 * index}.bias"]
        if name == names[-1]:
            tensors[f"{name}.units"] = torch.full((CHANNELS,), 1 / _WHITE)
        else:
            tensors[f"{name}.units"] = peaks.clamp_min(_MIN_PEAK_SHARE * peaks.median() + 1e-12) / MAX_SPIKES
            tensors[f"{name}.slopes"] = source[f"body.{2 * index + 1}.weight"]
    return save({key: tensor.clone(memory_format=torch.contiguous_format) for key, tensor in tensors.items()})


def _find_size(source: Mapping[str, Tensor]) -> tuple[int, int]:
    width = int(source["body.0.bias"].numel()) if "body.0.bias" in source else 0
    return width, max(0, sum(key.endswith(".bias") for key in source) - 1)


def _read_patches() -> Tensor:
    """Every second one gets blur, noise or JPEG."""
    rng = np.random.default_rng(0)
    patches = read_image(CALIBRATION_FILE).reshape(-1, PATCH_SIDE, PATCH_SIDE, 3)
    varied = [degrade_mildly(patch, rng) if index % 2 else patch for index, patch in enumerate(patches)]
    return torch.from_numpy(np.stack(varied)).movedim(3, 1) / _WHITE
