"""Fine-tunes an upscaler with single spikes on clean and degraded patches, for a factor of 2 or 4."""

from __future__ import annotations

import hashlib
from dataclasses import asdict
from pathlib import Path

import numpy as np
import torch
from torch import Tensor

from workloads.settings import require
from workloads.super_resolution.common.losses import measure_luma_errors
from workloads.super_resolution.distilled.denoiser import Teacher
from workloads.super_resolution.distilled.photo_student import PhotoStudent, save_student
from workloads.super_resolution.photos.degradation import degrade_mildly
from workloads.super_resolution.photos.latent import BLOCK, to_latent
from workloads.super_resolution.photos.patch_dataset import PatchDataset
from workloads.super_resolution.photos.patches import vary_colours
from workloads.super_resolution.photos.resize import enlarge, shrink
from workloads.super_resolution.training.loop import Progress, TrainingLoop
from workloads.super_resolution.training.recipe import FineTuningRecipe

STATE_FILE = "fine-tuning.safetensors"
"""The file from which a stopped fine-tuning continues."""
_STREAM = 6
_CLEAN_WEIGHT = 2.0
"""Weight of a clean patch in the loss; that of a degraded one is 1."""


def fine_tune_student(
    recipe: FineTuningRecipe,
    start: PhotoStudent,
    teacher: Teacher,
    dataset: PatchDataset,
    folder: Path,
    progress: Progress,
) -> None:
    """Fine-tune a copy of `start` on the teacher's device, or continue, and write `student.safetensors`.

    Errors are as in `TrainingLoop.run`. The teacher knows only a factor of 4; at 2 the originals are the targets.
    """
    device = next(teacher.parameters()).device
    process = teacher.process
    student = _adapt_student(start, recipe).to(device)
    patch_weights = torch.tensor([_CLEAN_WEIGHT] * recipe.clean + [1.0] * recipe.degraded).to(device)
    eta = process.eta(process.last(len(patch_weights))).to(device)
    kappa = torch.tensor(process.kappa).to(device)

    def loss(step: int) -> Tensor:
        rng = np.random.default_rng([recipe.seed, _STREAM, step])
        original, clean, y = (latent.to(device) for latent in _draw_batch(recipe, dataset, rng))
        # The teacher's prediction from the clean patch lacks the detail that no network can find. So its gradient has
        # about the same mean as that of the original, and less noise.
        target = teacher.predict_at(clean, clean, eta, kappa) if recipe.scale == BLOCK else original
        z = student.enlarge(torch.zeros_like(y), y)
        rmse = (measure_luma_errors(z.detach(), original) + 1e-3).sqrt()  # or only patches of high contrast would count
        return (patch_weights * measure_luma_errors(z, target) / rmse).mean()

    weights = b"".join(tensor.numpy().tobytes() for tensor in start.unet.state_dict().values())
    config = {**asdict(recipe), **dataset.describe(), "hash of student": hashlib.sha256(weights).hexdigest()[:16]}
    del config["strength"]
    loop = TrainingLoop(student, loss, recipe.steps, recipe.lr, muon=True)
    loop.run(folder / STATE_FILE, config, progress)
    _scale_residual(student, recipe.strength)
    about = {**config, "strength": recipe.strength, "cpu_s": round(loop.cpu_s)}
    save_student(folder / "student.safetensors", student, about)


def _adapt_student(start: PhotoStudent, recipe: FineTuningRecipe) -> PhotoStudent:
    """A copy with `bands`, and the recipe's scale and blocks. If those change, it starts as bicubic interpolation."""
    most_blocks = start.shape["blocks"]
    require(
        recipe.blocks <= most_blocks, f"blocks: the network of --student has only {most_blocks}, got {recipe.blocks}"
    )
    changes = {"scale": recipe.scale, "blocks": recipe.blocks or most_blocks}
    with torch.random.fork_rng(devices=[]):
        student = PhotoStudent(**{**start.shape, **changes, "bands": True})
    student.copy_weights(start)
    if not changes.items() <= start.shape.items():
        _scale_residual(student, 0.0)
    return student


@torch.no_grad()
def _scale_residual(student: PhotoStudent, factor: float) -> None:
    for name, parameter in student.unet.named_parameters():
        if name.startswith(("exit.", "fine.")):
            parameter.mul_(factor)


def _draw_batch(recipe: FineTuningRecipe, dataset: PatchDataset, rng: np.random.Generator) -> list[Tensor]:
    """In the latent: originals, their enlarged low-resolution versions, and the same with the last ones degraded."""
    patches = [vary_colours(patch, rng) for patch in dataset.draw(recipe.clean + recipe.degraded, rng)]
    lows = [shrink(patch, recipe.scale) for patch in patches]
    clean = [enlarge(low, recipe.scale) for low in lows]
    degraded = [enlarge(degrade_mildly(low, rng), recipe.scale) for low in lows[recipe.clean :]]
    return [to_latent(np.stack(images)) for images in (patches, clean, clean[: recipe.clean] + degraded)]
