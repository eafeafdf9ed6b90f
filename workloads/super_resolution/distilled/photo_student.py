"""The spiking student for photos, and its file.

The host divides the image's detail by its local contrast, and multiplies the residual by it again. So the few levels
that spikes can code serve faint and strong edges alike, and smooth areas stay smooth. The student ignores the noise.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any

import torch
from safetensors import SafetensorError
from torch import Tensor, nn

from neuro_engine.built_in import mark_workload_module
from neuro_engine.layers import SpikingConv2d
from neuro_engine.nesting import parse_json
from neurofed.errors import ConfigError, DataError
from workloads.super_resolution.common.bands import BANDS, measure_bands
from workloads.super_resolution.common.inference import TiledEnlarger
from workloads.super_resolution.common.pretrained import STUDENTS
from workloads.super_resolution.common.weight_file import read_weights, write_weights
from workloads.super_resolution.distilled.model import (
    CurrentReadout,
    SpikingBody,
    Student,
    average_steps,
    student_input,
)
from workloads.super_resolution.photos.latent import BLOCK, CHANNELS, extract_detail, local_contrast
from workloads.super_resolution.photos.resize import enlarge

CONTRAST_FLOOR = 0.01
"""Added to the contrast before dividing by it: about one grey level."""
LOG_SHIFT = 2.5
"""Added to the logarithm of the contrast, which is one more input, so that its mean is near 0."""
_TILE = 160
"""Side of a tile, in blocks. A larger one wastes less on margins, but needs more memory."""
_HOST_REACH = 6
"""How many blocks far the host's filters see. The three more of `measure_bands` seldom change a spike."""


@mark_workload_module
class SpikingResNet(SpikingBody):
    """Residual blocks: (T, B, 49, H, W), or 53 channels with `bands`, to (B, 48, H, W).

    Attributes:
        pairs: the two layers of each block.
    """

    def __init__(self, width: int, blocks: int, bands: bool = False) -> None:
        super().__init__()
        self.entry = SpikingConv2d(CHANNELS + 1 + bands * BANDS, width, 3, 1, 1, analog_input=True)
        layers = [SpikingConv2d(width, width, 3, 1, 1) for _ in range(2 * blocks)]
        self.convs = nn.ModuleList(layers)
        self.pairs = list(zip(layers[::2], layers[1::2], strict=True))
        self.exit = CurrentReadout(width, CHANNELS)
        # The skip current is not rounded to spikes, so reading it adds the fine levels.
        self.fine = CurrentReadout(width, CHANNELS, kernel_size=1, analog_input=True)
        for layer in (self.exit, self.fine):
            nn.init.zeros_(layer.weight)

    def forward(self, x: Tensor) -> Tensor:
        """Compute the residual, in units of the local contrast."""
        self.spikes = []
        spikes, current = self._run(self.entry, x)
        for a, b in self.pairs:
            spikes, current = self._block(a, b, spikes, current)
        residual: Tensor = self.exit(spikes) + self.fine(average_steps(current)[None])
        return residual


@mark_workload_module
class PhotoStudent(Student):
    """See `Student`.

    Args:
        width: channels of all blocks.
        blocks: number of residual blocks.
        steps: time steps of `enlarge`.
        bands: whether the student also gets `measure_bands`, to tell clean images from degraded ones.
        scale: the factor that it is trained for, 2 or 4. It works on blocks of 4 x 4 pixels of the result with both,
            so its work depends only on the size of the result.
    """

    def __init__(self, width: int, blocks: int, steps: int, bands: bool = False, scale: int = BLOCK) -> None:
        super().__init__(width, None, None, SpikingResNet(width, blocks, bands))
        self.shape: dict[str, Any] = {"width": width, "blocks": blocks, "steps": steps, "bands": bands, "scale": scale}

    def encode_input(self, x: Tensor) -> tuple[Tensor, Tensor | float]:
        y = x[0, :, CHANNELS:]
        details = extract_detail(y)
        unit = local_contrast(details)
        inputs = [details / (unit + CONTRAST_FLOOR), (unit + CONTRAST_FLOOR).log() + LOG_SHIFT]
        if self.shape["bands"]:
            inputs.append(measure_bands(y))
        return torch.cat(inputs, dim=1).expand(len(x), -1, -1, -1, -1), unit

    def enlarge(self, noise: Tensor, y: Tensor) -> Tensor:
        """The student as a function for `inference.enlarge_image`."""
        result: Tensor = self(student_input(noise, y, self.shape["steps"]))
        return result

    def build_enlarger(self) -> TiledEnlarger:
        """The student as a function that enlarges images by its `scale`. The margin is as wide as it can see."""
        scale = self.shape["scale"]
        margin = _HOST_REACH + 2 * self.shape["blocks"] + 2
        return TiledEnlarger(self.enlarge, scale, partial(enlarge, factor=scale), tile=_TILE, margin=margin)

    def copy_weights(self, other: PhotoStudent) -> None:
        """Take the weights of a student of the same width. It may lack `bands`, and have more blocks at its end."""
        weights = {name: other.unet.get_parameter(name).detach() for name in self.unet.state_dict()}
        if self.shape["bands"]:
            weights["entry.weight"] = add_band_weights(weights["entry.weight"])
        self.unet.load_state_dict(weights)


def add_band_weights(entry: Tensor) -> Tensor:
    """The weights of a first layer, with inputs for `bands` if they lack them. The layer computes the same."""
    if entry.shape[1] != CHANNELS + 1:
        return entry
    neutral = entry.mean((1, 2, 3), keepdim=True)  # standardisation subtracts the mean
    return torch.cat([entry, neutral.expand(-1, BANDS, *entry.shape[2:])], dim=1)


def save_student(path: Path, student: PhotoStudent, metadata: Mapping[str, Any], *, packed: bool = False) -> None:
    """Write a student with binary16 weights. Arguments and errors are as in `save_teacher`."""
    header = {"student": json.dumps(student.shape), "about": json.dumps(dict(metadata))}
    write_weights(path, student.unet.state_dict(), header, packed=packed)


def load_student(path: Path) -> PhotoStudent:
    """Read a student, in evaluation mode.

    Raises:
        ConfigError: if the file does not exist.
        DataError: if it is not the file of a student.
    """
    if not path.is_file():
        raise ConfigError(f"the upscaler's file {path} does not exist")
    try:
        weights, header = read_weights(path)
        with torch.random.fork_rng(devices=[]):
            student = PhotoStudent(**parse_json(header["student"]))
        student.unet.load_state_dict(weights)
        if student.shape["scale"] not in STUDENTS:
            raise ValueError
    except (SafetensorError, RuntimeError, KeyError, TypeError, ValueError):
        raise DataError(f"{path} is not an upscaler's file; use the student.safetensors of a training") from None
    return student.eval()
