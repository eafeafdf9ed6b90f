"""The spiking student for photos, and its file.

The host divides the image's detail by its local contrast, and multiplies the residual by it again. So the few levels
that spikes can code serve faint and strong edges alike, and smooth areas stay smooth. The student ignores the noise.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import torch
from safetensors import SafetensorError, safe_open
from safetensors.torch import save
from torch import Tensor, nn

from neuro_engine.layers import SpikingConv2d
from neurofed.errors import ConfigError, DataError
from neurofed.storage.files import write_atomically
from workloads.super_resolution.model import CurrentReadout, SpikingBody, Student, student_input
from workloads.super_resolution.networks.latent import CHANNELS, extract_detail, local_contrast

CONTRAST_FLOOR = 0.01
"""Added to the contrast before dividing by it: about one grey level."""
LOG_SHIFT = 2.5
"""Added to the logarithm of the contrast, which is one more input, so that its mean is near 0."""


class SpikingResNet(SpikingBody):
    """Residual blocks: (T, B, 49, H, W) to (B, 48, H, W).

    Attributes:
        pairs: the two layers of each block.
    """

    def __init__(self, width: int, blocks: int) -> None:
        super().__init__()
        self.entry = SpikingConv2d(CHANNELS + 1, width, 3, 1, 1, analog_input=True)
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
        residual: Tensor = self.exit(spikes) + self.fine(current.sum(0, keepdim=True) / len(x))
        return residual


class PhotoStudent(Student):
    """See `Student`.

    Args:
        width: channels of all blocks.
        blocks: number of residual blocks.
        steps: time steps of `enlarge`.
    """

    def __init__(self, width: int, blocks: int, steps: int) -> None:
        super().__init__(width, None, None, SpikingResNet(width, blocks))
        self.shape = {"width": width, "blocks": blocks, "steps": steps}

    def encode_input(self, x: Tensor) -> tuple[Tensor, Tensor | float]:
        """See `Student`."""
        details = extract_detail(x[0, :, CHANNELS:])
        unit = local_contrast(details)
        inputs = torch.cat([details / (unit + CONTRAST_FLOOR), (unit + CONTRAST_FLOOR).log() + LOG_SHIFT], dim=1)
        return inputs.expand(len(x), -1, -1, -1, -1), unit

    def enlarge(self, noise: Tensor, y: Tensor) -> Tensor:
        """The student as a function for `inference.enlarge_image`."""
        result: Tensor = self(student_input(noise, y, self.shape["steps"]))
        return result


def save_student(path: Path, student: PhotoStudent, metadata: Mapping[str, Any]) -> None:
    """Write a student with binary16 weights. Arguments and errors are as in `save_teacher`."""
    weights = {name: tensor.cpu().half().contiguous() for name, tensor in student.unet.state_dict().items()}
    write_atomically(path, save(weights, {"student": json.dumps(student.shape), "about": json.dumps(dict(metadata))}))


def load_student(path: Path) -> PhotoStudent:
    """Read a student, in evaluation mode.

    Raises:
        ConfigError: if the file does not exist.
        DataError: if it is not the file of a student.
    """
    if not path.is_file():
        raise ConfigError(f"the student's file {path} does not exist")
    try:
        with safe_open(path, framework="pt") as file, torch.random.fork_rng(devices=[]):
            student = PhotoStudent(**json.loads((file.metadata() or {})["student"]))
            student.unet.load_state_dict({name: file.get_tensor(name) for name in file.keys()})  # noqa: SIM118
    except (SafetensorError, RuntimeError, KeyError, TypeError, ValueError):
        raise DataError(f"{path} is not a student's file; use the student.safetensors of a training") from None
    return student.eval()
