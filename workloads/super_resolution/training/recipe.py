"""Settings for training on photos, and for fine-tuning on degraded ones. The defaults made the shipped networks."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated

from workloads.settings import Range


@dataclass(frozen=True, slots=True)
class PhotoRecipe:
    """Settings for `train --set KEY=VALUE`."""

    steps: Annotated[int, Range(1, 10**9)] = 18_000
    """Number of optimizer steps of the teacher."""
    batch: Annotated[int, Range(1, 1_000_000)] = 8
    """Number of patches per step of the teacher."""
    size: Annotated[int, Range(16, 4096)] = 96
    """Rows and columns of a patch, in pixels. A multiple of 8."""
    lr: Annotated[float, Range(0.0)] = 4e-3
    """Highest learning rate of the teacher."""
    muon: bool = True
    """Whether Muon trains the convolutions. Otherwise Adam does."""
    width: Annotated[int, Range(8, 4096)] = 48
    """Channels of the teacher. A multiple of 8."""
    blocks: Annotated[int, Range(0, 4096)] = 5
    """Residual blocks of the teacher. 0 trains the U-Net of the small teacher instead."""
    kappa: Annotated[float, Range(1e-3)] = 1.0
    """Noise of the teacher's process. It can be changed after the training."""
    temperature: Annotated[float, Range(0.0, 1.0)] = 0.0
    """Temperature of the teacher's process, see `diffusion`. It can be changed after the training."""
    seed: Annotated[int, Range(0)] = 0
    """Seed of patches, initial weights and noise."""
    student_steps: Annotated[int, Range(0, 10**9)] = 14_000
    """Number of optimizer steps of the student. 0 trains none."""
    student_batch: Annotated[int, Range(1, 1_000_000)] = 4
    """Number of patches per step of the student."""
    student_lr: Annotated[float, Range(0.0)] = 4e-3
    """Highest learning rate of the student."""
    student_width: Annotated[int, Range(8, 4096)] = 48
    """Channels of the student."""
    student_blocks: Annotated[int, Range(1, 4096)] = 4
    """Residual blocks of the student."""
    time_steps: Annotated[int, Range(1, 16)] = 4
    """Time steps of the student."""


@dataclass(frozen=True, slots=True)
class FineTuningRecipe:
    """Settings for `fine-tune --set KEY=VALUE`."""

    scale: Annotated[int, Range(2, 4)] = 4
    """The factor that the network learns, 2 or 4."""
    blocks: Annotated[int, Range(0, 4096)] = 0
    """How many of the network's residual blocks are kept. 0 keeps all."""
    steps: Annotated[int, Range(1, 10**9)] = 3500
    """Number of optimizer steps."""
    clean: Annotated[int, Range(1, 1_000_000)] = 1
    """Number of clean patches per step."""
    degraded: Annotated[int, Range(0, 1_000_000)] = 1
    """Number of patches per step with blur, noise or JPEG."""
    size: Annotated[int, Range(16, 4096)] = 144
    """Rows and columns of a patch, in pixels. A multiple of 8."""
    lr: Annotated[float, Range(0.0)] = 2e-3
    """Highest learning rate."""
    strength: Annotated[float, Range(0.0, 1.0)] = 0.9
    """Factor on what the network adds to bicubic. Below 1 it does less harm to textures that are unlike those of its
    training. It can be changed after the training."""
    seed: Annotated[int, Range(0)] = 0
    """Seed of the patches and their degradation."""


@dataclass(frozen=True, slots=True)
class FastRecipe:
    """Settings for `train-fast --set KEY=VALUE`."""

    scale: Annotated[int, Range(2, 4)] = 4
    """The factor that the network learns, 2 or 4."""
    width: Annotated[int, Range(8, 256)] = 48
    """Channels of all blocks. A multiple of 4."""
    blocks: Annotated[int, Range(1, 32)] = 4
    """Number of residual blocks."""
    steps: Annotated[int, Range(1, 10**9)] = 12_000
    """Number of optimizer steps."""
    clean: Annotated[int, Range(1, 1_000_000)] = 2
    """Number of clean patches per step."""
    degraded: Annotated[int, Range(0, 1_000_000)] = 1
    """Number of patches per step with blur, noise or JPEG."""
    size: Annotated[int, Range(16, 4096)] = 112
    """Rows and columns of a patch, in pixels. A multiple of the scale."""
    lr: Annotated[float, Range(0.0)] = 5e-3
    """Highest learning rate."""
    strength: Annotated[float, Range(0.0, 1.0)] = 1.0
    """As in `FineTuningRecipe`."""
    seed: Annotated[int, Range(0)] = 0
    """Seed of the initial weights, the patches and their degradation."""
