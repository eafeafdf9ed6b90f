"""TAD-SR with a teacher that is sharper than its mean, and interpolation of pictures with outliers."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import torch

from benchmarks.support.ledger import Row
from workloads.interpolation.api import interpolate
from workloads.interpolation.options import Options
from workloads.super_resolution.losses import LossWeights
from workloads.super_resolution.photos import images
from workloads.super_resolution.teacher import load_teacher
from workloads.super_resolution.training.distillation import DistillationSettings, distil, make_targets
from workloads.super_resolution.training.small_teacher import SmallTeacherRecipe, make_patch_pool

_OUTLIERS = 0.02


def score_distillation(seed: int, quick: bool) -> Row:
    """PSNR of a student against its teacher's draws at temperature 1, on patches of other photos."""
    teacher = load_teacher()
    teacher.process = replace(teacher.process, temperature=1.0)
    recipe = SmallTeacherRecipe(patches=1 if quick else 48, leaves=0, seed=seed)
    taught = make_targets(teacher, *make_patch_pool(recipe, images.iter_package_photos("train")), seed=seed)
    tested = make_targets(teacher, *make_patch_pool(recipe, images.iter_package_photos("test")), seed=seed + 1000)
    row = {}
    for name, weight in (("with", 1.0), ("without", 0.0)):
        schedule = DistillationSettings(steps=1 if quick else 400, batch=8, lr=1e-3, seed=seed)
        student = distil(teacher, taught, LossWeights(distillation=weight, adversarial=0.0), schedule)
        z = student(tested.start, tested.y, teacher.process.last(len(tested.y)))
        row[name] = float(10 * torch.log10(4 / (z - tested.teacher).square().mean()))
        row[f"detail over the teacher's, {name}"] = float((z - tested.y).var() / (tested.teacher - tested.y).var())
    return row


def weighted_encoding(seed: int, quick: bool) -> Row:
    """PSNR of the new pixels at x2, when 2 % of the known ones are black or white."""
    rng, side = np.random.default_rng(seed), 32 if quick else 256
    found: dict[str, list[float]] = {"with": [], "without": []}
    for _, photo in images.iter_package_photos("test"):
        top, left = (rng.integers(length - side) for length in photo.shape[:2])
        original = photo[top : top + side, left : left + side, 1]
        known, new = original[::2, ::2].copy(), np.ones(original.shape, bool)
        new[::2, ::2] = False
        hit = rng.random(known.shape) < _OUTLIERS
        known[hit] = 255 * rng.integers(2, size=hit.sum())
        for name, values in found.items():
            error = interpolate(known, 2, Options(reweight=name == "with", self_test=False)) - original.astype(float)
            values.append(10 * np.log10(255**2 / np.mean(error[new] ** 2)))
    return {name: float(np.mean(values)) for name, values in found.items()}
