"""Super-resolution at x4: the shipped networks, students without spikes, and other designs of the teacher."""

from __future__ import annotations

import json
import tempfile
from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path

import numpy as np
import torch
from safetensors import safe_open
from support.distillation import DistillationSettings, distil

from benchmarks.support.energy import energy_ratios
from benchmarks.support.ledger import Ledger, Row
from neuro_engine.trace import Trace
from workloads.super_resolution.__main__ import score_method
from workloads.super_resolution.common.inference import Enlarge, enlarge_image
from workloads.super_resolution.common.pretrained import PHOTOS, resolve_path
from workloads.super_resolution.distilled.distillation import make_targets, multi_step_enlarger, one_step_enlarger
from workloads.super_resolution.distilled.losses import LossWeights
from workloads.super_resolution.distilled.model import Student, student_input
from workloads.super_resolution.distilled.photo_student import load_student
from workloads.super_resolution.distilled.teacher import load_teacher
from workloads.super_resolution.photos import images
from workloads.super_resolution.photos.patch_dataset import PatchDataset
from workloads.super_resolution.photos.patches import downsample_bicubic, make_latent_pairs
from workloads.super_resolution.training.objectives import train_teacher
from workloads.super_resolution.training.recipe import PhotoRecipe

SEEDS = (0, 1, 2)
TARGET_NETWORKS = TEACHER, ONE_STEP, SPIKING = "x4, teacher", "x4, one-step student", "x4, spiking student"
DESIGNS = {
    "5 blocks of 48": PhotoRecipe(steps=500),
    "5 blocks of 48, Adam": PhotoRecipe(steps=550, muon=False, lr=1e-3),
    "6 blocks of 32": PhotoRecipe(steps=720, width=32, blocks=6),
    "U-Net": PhotoRecipe(steps=380, blocks=0),
}
"""Short trainings with about the same CPU time."""


def measure(ledger: Ledger, sets: Mapping[str, list[images.Image]], album: PatchDataset, quick: bool) -> None:
    """Add all rows."""
    teacher = load_teacher(resolve_path(PHOTOS, "teacher"))

    def scored(network: Enlarge | None) -> Row:
        return {f"{name} {key}": n for name, its in sets.items() for key, n in score_method(network, its).items()}

    def one_step(seed: int) -> Row:
        taught = make_targets(
            teacher, *make_latent_pairs(album.draw(2 if quick else 256, np.random.default_rng(seed))), seed
        )
        schedule = DistillationSettings(steps=1 if quick else 100, batch=8, lr=2e-5, seed=seed)
        return scored(one_step_enlarger(distil(teacher, taught, LossWeights(adversarial=0.0), schedule)))

    networks = {
        "x4, bicubic": None,
        "x4, small teacher": multi_step_enlarger(load_teacher()),
        TEACHER: multi_step_enlarger(teacher),
    }
    for name, network in {**networks, "x4, teacher's first prediction": one_step_enlarger(teacher)}.items():
        ledger.once({"variant": name, "seed": 0}, partial(scored, network))
    for seed in SEEDS:
        ledger.once({"variant": ONE_STEP, "seed": seed}, partial(one_step, seed))
    for name, recipe in DESIGNS.items():
        chosen = replace(recipe, steps=1) if quick else recipe
        ledger.once({"variant": f"design: {name}", "seed": 0}, partial(_design, chosen, album))
    student = load_student(resolve_path(PHOTOS, "student"))
    ledger.once({"variant": SPIKING, "seed": 0}, partial(scored, student.enlarge))
    ledger.once({"variant": "training", "seed": 0}, _training)
    ledger.once(
        {"variant": "energy of the spiking student", "seed": 0}, lambda: measure_layers(student, student.shape["steps"])
    )


def measure_layers(model: Student, steps: int) -> Row:
    """Firing rate of each layer, and its modelled energy relative to a layer with real values, in one time step."""
    trace = Trace()
    y = images.generate_leaves(0, 1, 64)
    with model.recording(trace), torch.no_grad():
        enlarge_image(lambda noise, y: model(student_input(noise, y, steps)), downsample_bicubic(y))
    return energy_ratios(trace, steps)


def _training() -> Row:
    """CPU time of the trainings, which the command has measured and stored in the shipped files."""
    row = {}
    for kind in ("teacher", "student"):
        with safe_open(resolve_path(PHOTOS, kind), framework="pt") as file:
            row[f"{kind}_cpu_min"] = json.loads(file.metadata()["about"])["cpu_s"] / 60
    return row


def _design(recipe: PhotoRecipe, album: PatchDataset) -> Row:
    """PSNR of the first prediction on the workload's three test photos."""
    with tempfile.TemporaryDirectory() as folder:
        teacher = train_teacher(recipe, album, Path(folder), torch.device("cpu"), lambda _done, _loss: None)
    return {
        "psnr-db": score_method(one_step_enlarger(teacher), [photo for _, photo in images.iter_package_photos("test")])[
            "psnr-db"
        ]
    }
