"""Fine-tunes the shipped teacher for photos, so that its steps lower a perceptual distance on degraded images.

It goes on learning to predict x0 from the forward process, because score distillation needs a denoiser. Its last step
also learns from the states that its own sampler reaches, with the perceptual loss (DRaFT-1, Clark et al. 2024).
"""

from __future__ import annotations

from pathlib import Path

import torch
import torch.nn.functional as F
from torch import Tensor

from benchmarks.tad_sr.feature_distance import FeatureDistance, compare_features
from benchmarks.tad_sr.pairs import draw_pairs
from workloads.super_resolution.common.pretrained import PHOTOS, resolve_path
from workloads.super_resolution.distilled.diffusion import DiffusionProcess, sample
from workloads.super_resolution.distilled.teacher import load_teacher, save_teacher
from workloads.super_resolution.photos.images import Image
from workloads.super_resolution.photos.latent import BLOCK, decode, encode
from workloads.super_resolution.training.loop import TrainingLoop
from workloads.super_resolution.training.objectives import rmse_loss

PROCESS = DiffusionProcess(steps=4, kappa=0.25, first=0.2, temperature=1.0)
"""The schedule that ResShift uses with a perceptual loss. Sampling starts with the full noise, as in the paper."""
_BATCH, _DENOISED, _LR = 4, 2, 2e-3
_FEATURE_WEIGHT, _GRID_WEIGHT, _GRID_BLOCKS = 15.0, 30.0, 8


def perceptual_loss(z: Tensor, x0: Tensor, y: Tensor, distance: FeatureDistance, generator: torch.Generator) -> Tensor:
    """Errors of pixels and features, and a penalty on a grid.

    A faint grid passes for texture in a ResNet. So both images are also cut at a random offset from its strides.
    """
    top, left = torch.randint(BLOCK, (2,), generator=generator).tolist()
    features = (distance.extract(encode(decode(x)[..., top : top - BLOCK, left : left - BLOCK])) for x in (z, x0))
    grid = _GRID_WEIGHT * measure_grid(z - y)
    return rmse_loss(z, x0) + _FEATURE_WEIGHT * compare_features(*features).mean() + grid


def measure_grid(residual: Tensor) -> Tensor:
    """Root mean square of the pattern that repeats from block to block, in a residual (B, 48, h, w)."""
    pattern = F.avg_pool2d(residual, _GRID_BLOCKS).unflatten(1, (3, -1))
    return torch.sqrt(pattern.var(2, correction=0).mean() + 1e-10)


def fine_tune_teacher(path: Path, patches: Image, distance: FeatureDistance, steps: int) -> float:
    """Write the teacher to `path`, or continue its training. Returns the CPU seconds of all steps."""
    teacher = load_teacher(resolve_path(PHOTOS, "teacher")).requires_grad_(True)
    teacher.process = PROCESS

    def predict(x: Tensor, y: Tensor, t: Tensor) -> Tensor:
        with torch.set_grad_enabled(int(t[0]) == 1):
            return teacher(x, y, t)  # type: ignore[no-any-return]

    def loss(step: int) -> Tensor:
        x0, y, generator = draw_pairs(patches, _BATCH, [0, step])
        z = sample(predict, PROCESS, y, torch.randn(y.shape, generator=generator))
        perceptual = perceptual_loss(z, x0, y, distance, generator)
        x0, y = x0[:_DENOISED], y[:_DENOISED]
        t = torch.randint(1, PROCESS.steps, (_DENOISED,), generator=generator)
        t[0] = PROCESS.steps
        diffused = PROCESS.diffuse(x0, y, t, torch.randn(y.shape, generator=generator))
        return perceptual + rmse_loss(teacher(diffused, y, t), x0)

    loop = TrainingLoop(teacher, loss, steps, _LR, muon=True)
    loop.run(path.with_suffix(".state"), {"steps": steps}, lambda *done: print("teacher:", *done, flush=True), 100)
    save_teacher(path, teacher, {"steps": steps, "cpu_s": round(loop.cpu_s)})
    return loop.cpu_s
