"""python -m workloads.super_resolution: train a teacher, or measure one.

train DIR       train a teacher, or continue its training; DIR/teacher.safetensors is its checkpoint
                with --images also a spiking student, DIR/student.safetensors
measure FOLDER  scores on the images of a folder: bicubic, the teacher, and one naive step of the teacher
"""

from __future__ import annotations

import argparse
import json
import sys
from dataclasses import asdict, fields
from functools import partial
from pathlib import Path

import numpy as np

from neuro_engine.device import choose
from neurofed.errors import NeuroFedError
from workloads import device
from workloads.settings import override, require
from workloads.super_resolution.inference import Enlarge, enlarge_image
from workloads.super_resolution.networks.denoiser import Teacher
from workloads.super_resolution.networks.latent import BLOCK
from workloads.super_resolution.networks.perceptual import Judge, judge, unjudged
from workloads.super_resolution.networks.upsampling import Upsampler, bicubic
from workloads.super_resolution.photo_student import load_student
from workloads.super_resolution.photos import images
from workloads.super_resolution.photos.patches import clean
from workloads.super_resolution.pretrained import PHOTOS, path_of
from workloads.super_resolution.quality import mean_scores, measurable, scores
from workloads.super_resolution.teacher import load_teacher, save_teacher
from workloads.super_resolution.training import free_photos
from workloads.super_resolution.training.distillation import student_of, teacher_of
from workloads.super_resolution.training.objectives import train_student, train_teacher
from workloads.super_resolution.training.patch_dataset import Album
from workloads.super_resolution.training.recipe import PhotoRecipe
from workloads.super_resolution.training.small_teacher import Recipe, Teaching, pool


def train(given: argparse.Namespace) -> None:
    """Train by the recipe for photos if there are `--images`, unless folder or settings belong to the small recipe."""
    for pair in given.set:
        require("=" in pair, f"--set: expected KEY=VALUE, got {pair!r}")
    changes = dict(pair.split("=", 1) for pair in given.set)
    only_small = changes.keys() & (asdict(Recipe()).keys() - asdict(PhotoRecipe()).keys())
    if given.images and not only_small and not (given.folder / "training.safetensors").exists():
        _train_on_photos(given, override(PhotoRecipe(), changes))
    else:
        require(given.device in ("auto", "cpu"), "--device: the small teacher trains on the CPU only: leave it out")
        _train_small(given, override(Recipe(), changes))


def _train_on_photos(given: argparse.Namespace, recipe: PhotoRecipe) -> None:
    for key, value in (("size", recipe.size), ("width", recipe.width)):
        require(value % 8 == 0, f"{key}: expected a multiple of 8, got {value}")
    title = device.use(given.device)
    album = Album(images.all_below(given.images), recipe.size, given.folder)
    sys.stderr.write(f"training on {album.count} photos, on {title}\n")

    def progress(name: str, steps: int, done: int, loss: float) -> None:
        sys.stderr.write(f"{name}: {done} of {steps} steps, loss {loss:.4f}\n")

    chosen = choose(given.device)
    teacher = train_teacher(recipe, album, given.folder, chosen, partial(progress, "teacher", recipe.steps))
    if recipe.student_steps:
        train_student(recipe, album, given.folder, teacher, partial(progress, "student", recipe.student_steps))


def collect(given: argparse.Namespace) -> None:
    """Copy the pictures of the shipped models to a folder."""
    sys.stderr.write(f"{given.folder}: {free_photos.collect(given.root, given.folder)} pictures\n")


def _train_small(given: argparse.Namespace, recipe: Recipe) -> None:
    truth, enlarged = pool(recipe, images.folder(given.images) if given.images else images.photos("train"))
    source = given.images.name if given.images else "images in the wheels of scikit-image and scikit-learn"
    about = {"recipe": asdict(recipe), "images": source, "command": "python -m workloads.super_resolution train"}

    def keep(done: int, teacher: Teacher) -> None:
        save_teacher(given.folder / "teacher.safetensors", teacher, {**about, "steps_done": done})

    def progress(done: int, loss: float, teacher: Teacher) -> None:
        sys.stderr.write(f"{done} of {recipe.steps} steps, loss {loss:.6f}\n")
        keep(done, teacher)

    # Written again, because a run that only changes kappa or temperature has no steps left to train.
    keep(recipe.steps, Teaching(recipe, truth, enlarged).run(given.folder, progress))


def measure(given: argparse.Namespace) -> None:
    """Print a line of JSON for each method."""
    judged = judge(given.pyiqa)
    teacher = load_teacher(path_of(given.teacher, "teacher") if given.teacher else None)
    originals = [measurable(name, image) for name, image in images.folder(given.folder)]
    methods: dict[str, Enlarge | None] = {
        "bicubic": None,
        f"teacher, {teacher.process.steps} steps": teacher_of(teacher),
        "teacher, one naive step": student_of(teacher),
    }
    if given.student:
        methods["spiking student"] = load_student(path_of(given.student, "student")).enlarge
    for name, network in methods.items():
        print(json.dumps({"method": name, **means(network, originals, judged=judged)}), flush=True)  # noqa: T201


def means(
    network: Enlarge | None, originals: list[images.Image], upsampler: Upsampler = bicubic, judged: Judge = unjudged
) -> dict[str, float]:
    """Mean scores over images that are first reduced with the usual bicubic protocol. None uses `upsampler`."""
    found = []
    for image in originals:
        height, width = (side - side % BLOCK for side in image.shape[:2])
        original = np.ascontiguousarray(image[:height, :width])
        low = clean(original)
        enlarged = upsampler(low) if network is None else enlarge_image(network, low, upsampler=upsampler)
        found.append(scores(enlarged, original) | judged(enlarged, original))
    return mean_scores(found)


def main(arguments: list[str] | None = None) -> int:
    """Run the command and return its exit code."""
    parser = argparse.ArgumentParser(prog="python -m workloads.super_resolution", description=__doc__)
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    commands = parser.add_subparsers(required=True, metavar="COMMAND")
    training = commands.add_parser("train", help="train a teacher")
    training.add_argument("folder", type=Path, metavar="DIR")
    training.add_argument("--images", type=Path, help="folder of images to train on, instead of the built-in ones")
    training.add_argument("--device", default="auto", help="auto, cpu, cuda or cuda:N; with --images")
    of_photos, of_small = (", ".join(field.name for field in fields(kind)) for kind in (PhotoRecipe, Recipe))
    names = f"{of_photos} (without --images: {of_small})"
    training.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help=f"one of {names}; repeatable")
    training.set_defaults(command=train)
    collecting = commands.add_parser("collect", help="collect the pictures that the shipped models were trained on")
    collecting.add_argument("root", type=Path, metavar="ROOT", help="where the packages of Debian are unpacked")
    collecting.add_argument("folder", type=Path, metavar="FOLDER")
    collecting.set_defaults(command=collect)
    measuring = commands.add_parser("measure", help="measure a teacher")
    measuring.add_argument("folder", type=Path, metavar="FOLDER")
    measuring.add_argument("--teacher", help=f"its checkpoint, or {PHOTOS}; the default is the small teacher")
    measuring.add_argument("--student", help=f"also measure this student: its file, or {PHOTOS}")
    measuring.add_argument(
        "--pyiqa",
        action="append",
        default=[],
        metavar="NAME",
        help="also compute this measure of pyiqa, such as lpips; repeatable",
    )
    measuring.set_defaults(command=measure)
    given = parser.parse_args(arguments)
    try:
        given.command(given)
    except NeuroFedError as error:
        sys.stderr.write(f"error: {error}\n")
        return error.exit_code
    return 0


if __name__ == "__main__":
    sys.exit(main())
