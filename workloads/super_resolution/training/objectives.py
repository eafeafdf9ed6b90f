"""What teacher and student learn from an album: their batches and losses."""

from __future__ import annotations

import math
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch import Tensor

from workloads.super_resolution.diffusion import Process
from workloads.super_resolution.model import student_input
from workloads.super_resolution.networks.denoiser import RESIDUAL_VARIANCE, Teacher
from workloads.super_resolution.photo_student import PhotoStudent, save_student
from workloads.super_resolution.photos.patches import pairs, shuffled_channels
from workloads.super_resolution.teacher import build_teacher, save_teacher
from workloads.super_resolution.training.loop import Course, Progress
from workloads.super_resolution.training.patch_dataset import Album
from workloads.super_resolution.training.recipe import PhotoRecipe

_TEACHER, _STUDENT = 4, 5
_KAPPAS = 0.09, 1.0
"""The teacher learns all kappas in this range, drawn log-uniformly."""
_OF_TEACHER = "steps", "batch", "size", "lr", "muon", "width", "blocks", "seed"
_OF_STUDENT = "student_steps", "student_batch", "student_lr", "student_width", "student_blocks", "time_steps"


def train_teacher(recipe: PhotoRecipe, album: Album, folder: Path, device: torch.device, progress: Progress) -> Teacher:
    """Train a teacher, or continue, and write `teacher.safetensors`. Errors are as in `Course.run`."""
    process = Process(kappa=recipe.kappa, temperature=recipe.temperature)
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(recipe.seed)
        teacher = build_teacher(process, recipe.width, recipe.blocks).to(device)

    def loss(step: int) -> Tensor:
        x0, y, generator = _batch(album, recipe.batch, [recipe.seed, _TEACHER, step])
        t = torch.randint(1, process.steps + 1, (recipe.batch,), generator=generator)
        t[: recipe.batch // 2] = process.steps  # enlarging is learned at T; the other steps mostly teach denoising
        eta = process.eta(t)
        kappa = torch.empty(eta.shape).uniform_(*map(math.log, _KAPPAS), generator=generator).exp()
        x = x0 + eta * (y - x0) + kappa * eta.sqrt() * torch.randn(x0.shape, generator=generator)
        return _error(teacher.at(*(tensor.to(device) for tensor in (x, y, eta, kappa))), x0.to(device))

    about = _about(recipe, album, _OF_TEACHER)
    course = Course(teacher, loss, recipe.steps, recipe.lr, recipe.muon)
    course.run(folder / "teacher-training.safetensors", about, progress)
    save_teacher(folder / "teacher.safetensors", teacher, {**about, "cpu_s": round(course.cpu_s)})
    return teacher.eval().requires_grad_(False)


def train_student(recipe: PhotoRecipe, album: Album, folder: Path, teacher: Teacher, progress: Progress) -> None:
    """Train a student on the teacher's device, or continue, and write `student.safetensors`.

    It learns the teacher's first prediction. The other steps cost 14 times as much and are no more exact.
    """
    device, process = next(teacher.parameters()).device, teacher.process
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(recipe.seed)
        student = PhotoStudent(recipe.student_width, recipe.student_blocks, recipe.time_steps)
    _, first, _ = _batch(album, 16, [recipe.seed, _STUDENT])
    student.unet.calibrate(student.coded(student_input(first, first, recipe.time_steps))[0])
    student.to(device)
    eta, kappa = process.eta(process.last(recipe.student_batch)).to(device), torch.tensor(process.kappa).to(device)

    def loss(step: int) -> Tensor:
        y = _batch(album, recipe.student_batch, [recipe.seed, _STUDENT, step])[1].to(device)
        return _error(student.enlarge(torch.zeros_like(y), y), teacher.at(y, y, eta, kappa))

    about = _about(recipe, album, _OF_TEACHER + _OF_STUDENT)
    course = Course(student, loss, recipe.student_steps, recipe.student_lr, recipe.muon)
    course.run(folder / "student-training.safetensors", about, progress)
    save_student(folder / "student.safetensors", student, {**about, "cpu_s": round(course.cpu_s)})


def _about(recipe: PhotoRecipe, album: Album, keys: tuple[str, ...]) -> dict[str, Any]:
    return {**{key: getattr(recipe, key) for key in keys}, "photos": album.count, "hash of photos": album.digest}


def _batch(album: Album, count: int, seeds: list[int]) -> tuple[Tensor, Tensor, torch.Generator]:
    rng = np.random.default_rng(seeds)
    generator = torch.Generator().manual_seed(int(rng.integers(2**63)))
    return *shuffled_channels(*pairs(album.draw(count, rng)), generator), generator


def _error(z: Tensor, target: Tensor) -> Tensor:
    """Mean of the patches' root mean squared errors. Without the root, only patches of high contrast would count."""
    return ((z - target).square().mean((1, 2, 3)) / RESIDUAL_VARIANCE + 1e-3).sqrt().mean()
