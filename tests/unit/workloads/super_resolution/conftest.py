"""A teacher that is small and untrained, and images that are made."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest
import torch

from workloads.super_resolution.distilled.diffusion import DiffusionProcess
from workloads.super_resolution.distilled.teacher import save_teacher
from workloads.super_resolution.distilled.unet import UNet


@pytest.fixture
def teacher() -> UNet:
    """Nothing in it is zero, so that nothing is hidden."""
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(0)
        network = UNet(DiffusionProcess(steps=3, kappa=0.2, temperature=0.5), width=8)
        for parameter in network.parameters():
            torch.nn.init.normal_(parameter, std=0.1)
    return network.eval().requires_grad_(False)


@pytest.fixture
def checkpoint(teacher: UNet, tmp_path: Path) -> Path:
    path = tmp_path / "small-teacher.safetensors"
    save_teacher(path, teacher, {"seed": 0})
    return path


@pytest.fixture
def image() -> np.ndarray:
    """A smooth colour image with some texture, (40, 32, 3)."""
    rows, columns = np.mgrid[:40, :32]
    waves = [127 + 60 * np.sin(rows / p) + 60 * np.cos(columns / q) for p, q in ((3, 5), (4, 2), (7, 3))]
    return np.clip(np.stack(waves, axis=-1), 0, 255).astype(np.uint8)
