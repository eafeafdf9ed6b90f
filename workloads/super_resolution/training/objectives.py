"""Trains the teacher and the student for photos on a `PatchDataset`: their batches and losses."""

from __future__ import annotations

import math
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch import Tensor

from workloads.super_resolution.distilled.denoiser import Teacher
from workloads.super_resolution.distilled.diffusion import DiffusionProcess
from workloads.super_resolution.distilled.model import student_input
from workloads.super_resolution.distilled.photo_student import PhotoStudent, save_student
from workloads.super_resolution.distilled.teacher import build_teacher, save_teacher
from workloads.super_resolution.photos.latent import RESIDUAL_VARIANCE
from workloads.super_resolution.photos.patch_dataset import PatchDataset
from workloads.super_resolution.photos.patches import make_latent_pairs, shuffle_channels
from workloads.super_resolution.training.loop import Progress, TrainingLoop
from workloads.super_resolution.training.recipe import PhotoRecipe

_TEACHER_STREAM, _STUDENT_STREAM = 4, 5
_KAPPA_RANGE = 0.09, 1.0
"""The teacher learns all kappas in this range, drawn log-uniformly."""
_TEACHER_KEYS = "steps", "batch", "size", "lr", "muon", "width", "blocks", "seed"
_STUDENT_KEYS = "student_steps", "student_batch", "student_lr", "student_width", "student_blocks", "time_steps"


def train_teacher(
    recipe: PhotoRecipe, dataset: PatchDataset, folder: Path, device: torch.device, progress: Progress
) -> Teacher:
    """Train a teacher, or continue, and write `teacher.safetensors`. Errors are as in `TrainingLoop.run`."""
    process = DiffusionProcess(kappa=recipe.kappa, temperature=recipe.temperature)
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(recipe.seed)
        teacher = build_teacher(process, recipe.width, recipe.blocks).to(device)

    def loss(step: int) -> Tensor:
        x0, y, generator = _draw_batch(dataset, recipe.batch, [recipe.seed, _TEACHER_STREAM, step])
        t = torch.randint(1, process.steps + 1, (recipe.batch,), generator=generator)
        t[: recipe.batch // 2] = process.steps  # enlarging is learned at T; the other steps mostly teach denoising
        eta = process.eta(t)
        kappa = torch.empty(eta.shape).uniform_(*map(math.log, _KAPPA_RANGE), generator=generator).exp()
        x = x0 + eta * (y - x0) + kappa * eta.sqrt() * torch.randn(x0.shape, generator=generator)
        return rmse_loss(teacher.predict_at(*(tensor.to(device) for tensor in (x, y, eta, kappa))), x0.to(device))

    config = _describe_training(recipe, dataset, _TEACHER_KEYS)
    loop = TrainingLoop(teacher, loss, recipe.steps, recipe.lr, recipe.muon)
    loop.run(folder / "teacher-training.safetensors", config, progress)
    save_teacher(folder / "teacher.safetensors", teacher, {**config, "cpu_s": round(loop.cpu_s)})
    return teacher.eval().requires_grad_(False)


def train_student(
    recipe: PhotoRecipe, dataset: PatchDataset, folder: Path, teacher: Teacher, progress: Progress
) -> None:
    """Train a student on the teacher's device, or continue, and write `student.safetensors`.

    It learns the teacher's first prediction. The other steps cost 14 times as much and are no more exact.
    """
    device = next(teacher.parameters()).device
    process = teacher.process
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(recipe.seed)
        student = PhotoStudent(recipe.student_width, recipe.student_blocks, recipe.time_steps)
    _, first, _ = _draw_batch(dataset, 16, [recipe.seed, _STUDENT_STREAM])
    student.unet.calibrate(student.encode_input(student_input(first, first, recipe.time_steps))[0])
    student.to(device)
    eta = process.eta(process.last(recipe.student_batch)).to(device)
    kappa = torch.tensor(process.kappa).to(device)

    def loss(step: int) -> Tensor:
        y = _draw_batch(dataset, recipe.student_batch, [recipe.seed, _STUDENT_STREAM, step])[1].to(device)
        return rmse_loss(student.enlarge(torch.zeros_like(y), y), teacher.predict_at(y, y, eta, kappa))

    config = _describe_training(recipe, dataset, _TEACHER_KEYS + _STUDENT_KEYS)
    loop = TrainingLoop(student, loss, recipe.student_steps, recipe.student_lr, recipe.muon)
    loop.run(folder / "student-training.safetensors", config, progress)
    save_student(folder / "student.safetensors", student, {**config, "cpu_s": round(loop.cpu_s)})


def _describe_training(recipe: PhotoRecipe, dataset: PatchDataset, keys: tuple[str, ...]) -> dict[str, Any]:
    return {**{key: getattr(recipe, key) for key in keys}, **dataset.describe()}


def _draw_batch(dataset: PatchDataset, count: int, seeds: list[int]) -> tuple[Tensor, Tensor, torch.Generator]:
    rng = np.random.default_rng(seeds)
    generator = torch.Generator().manual_seed(int(rng.integers(2**63)))
    return *shuffle_channels(*make_latent_pairs(dataset.draw(count, rng)), generator), generator


def rmse_loss(z: Tensor, target: Tensor) -> Tensor:
    """Mean of the patches' root mean squared errors. Without the root, only patches of high contrast would count."""
    return ((z - target).square().mean((1, 2, 3)) / RESIDUAL_VARIANCE + 1e-3).sqrt().mean()
