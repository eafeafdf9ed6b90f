"""python -m workloads.super_resolution: train a teacher or an upscaler, or measure them.

train-fast DIR  train the fast network with integer spikes, or continue: DIR/student.safetensors
train DIR       train a teacher, or continue its training; DIR/teacher.safetensors is its checkpoint
                with --images also a spiking student, DIR/student.safetensors
fine-tune DIR   fine-tune an upscaler on clean and degraded images, for a factor of 2 or 4: DIR/student.safetensors
measure FOLDER  scores on the images of a folder: bicubic, the teacher, and one naive step of the teacher
"""

from __future__ import annotations

import argparse
import json
import sys
from dataclasses import asdict
from functools import partial
from pathlib import Path

import numpy as np

from neuro_engine.device import choose_device
from neurofed.errors import NeuroFedError
from neurofed.storage.files import write_atomically
from neurofed.system.terminal import protect_streams
from workloads.samples import png
from workloads.settings import override, require
from workloads.super_resolution.common.inference import Enlarge, enlarge_image
from workloads.super_resolution.common.pretrained import PHOTOS, STUDENTS, resolve_path
from workloads.super_resolution.distilled.denoiser import Teacher
from workloads.super_resolution.distilled.distillation import multi_step_enlarger, one_step_enlarger
from workloads.super_resolution.distilled.photo_student import load_student
from workloads.super_resolution.distilled.teacher import load_teacher, save_teacher
from workloads.super_resolution.integer.conversion import PATCH_SIDE, draw_calibration_patches
from workloads.super_resolution.integer.fast import load_fast_network
from workloads.super_resolution.photos import images
from workloads.super_resolution.photos.latent import BLOCK
from workloads.super_resolution.photos.patch_dataset import PatchDataset
from workloads.super_resolution.photos.patches import downsample_bicubic
from workloads.super_resolution.photos.quality import check_test_image, mean_scores, score_image
from workloads.super_resolution.photos.upsampling import Upsampler, upsample_bicubic
from workloads.super_resolution.training import fast_training, free_photos
from workloads.super_resolution.training.fine_tuning import STATE_FILE, fine_tune_student
from workloads.super_resolution.training.objectives import train_student, train_teacher
from workloads.super_resolution.training.perceptual import ImageScorer, load_pyiqa_scorer, score_nothing
from workloads.super_resolution.training.recipe import FastRecipe, FineTuningRecipe, PhotoRecipe
from workloads.super_resolution.training.small_teacher import SmallTeacherRecipe, SmallTeacherTrainer, make_patch_pool
from workloads.super_resolution.training.symmetry import TURNS
from workloads.training import device


def train(args: argparse.Namespace) -> None:
    """Train by the recipe for photos if there are `--images`, unless folder or settings belong to the small recipe."""
    changes = _parse_changes(args.set)
    only_small = changes.keys() & (asdict(SmallTeacherRecipe()).keys() - asdict(PhotoRecipe()).keys())
    if args.images and not only_small and not (args.folder / "training.safetensors").exists():
        _train_on_photos(args, override(PhotoRecipe(), changes))
    else:
        require(args.device in ("auto", "cpu"), "--device: the small teacher trains on the CPU only: leave it out")
        _train_small_teacher(args, override(SmallTeacherRecipe(), changes))


def _train_on_photos(args: argparse.Namespace, recipe: PhotoRecipe) -> None:
    require(recipe.width % 8 == 0, f"width: expected a multiple of 8, got {recipe.width}")
    dataset = _open_dataset(args, recipe.size)
    training_device = choose_device(args.device)
    teacher = train_teacher(recipe, dataset, args.folder, training_device, partial(_report, "teacher", recipe.steps))
    if recipe.student_steps:
        train_student(recipe, dataset, args.folder, teacher, partial(_report, "student", recipe.student_steps))


def fine_tune(args: argparse.Namespace) -> None:
    """Fine-tune an upscaler with single spikes on clean and degraded images."""
    recipe = override(FineTuningRecipe(), _parse_changes(args.set))
    require(recipe.scale in STUDENTS, f"scale: expected 2 or 4, got {recipe.scale}")
    source = resolve_path(args.student, "student")
    _protect_student(args.folder, STATE_FILE)
    student = load_student(source)
    teacher = load_teacher(resolve_path(args.teacher, "teacher"))
    dataset = _open_dataset(args, recipe.size)
    teacher.to(choose_device(args.device))
    fine_tune_student(recipe, student, teacher, dataset, args.folder, partial(_report, "upscaler", recipe.steps))


def train_fast(args: argparse.Namespace) -> None:
    """Train the fast network."""
    recipe = override(FastRecipe(), _parse_changes(args.set))
    require(recipe.scale in STUDENTS, f"scale: expected 2 or 4, got {recipe.scale}")
    require(recipe.width % TURNS == 0, f"width: expected a multiple of {TURNS}, got {recipe.width}")
    require(recipe.size % recipe.scale == 0, f"size: expected a multiple of {recipe.scale}, got {recipe.size}")
    _protect_student(args.folder, fast_training.STATE_FILE)
    start = load_fast_network(resolve_path(args.student, "student")) if args.student else None
    dataset = _open_dataset(args, fast_training.find_drawn_side(recipe))
    progress = partial(_report, "upscaler", recipe.steps)
    fast_training.train_fast_network(recipe, start, dataset, args.folder, choose_device(args.device), progress)


def _protect_student(folder: Path, state_file: str) -> None:
    target = folder / "student.safetensors"
    require(
        not target.exists() or (folder / state_file).exists(),
        f"{target} is from another training and would be replaced: use another folder",
    )


def _parse_changes(pairs: list[str]) -> dict[str, str]:
    for pair in pairs:
        require("=" in pair, f"--set: {pair!r} has no value; write KEY=VALUE")
    return dict(pair.split("=", 1) for pair in pairs)


def _open_dataset(args: argparse.Namespace, size: int) -> PatchDataset:
    require(size % 8 == 0, f"size: expected a multiple of 8, got {size}")
    device_name = device.use(args.device)
    dataset = PatchDataset(images.iter_folder_recursively(args.images), size, args.folder)
    sys.stderr.write(f"training on {dataset.count} photos, on {device_name}\n")
    return dataset


def _report(name: str, steps: int, done: int, loss: float) -> None:
    sys.stderr.write(f"{name}: {done} of {steps} steps, loss {loss:.4f}\n")


def collect(args: argparse.Namespace) -> None:
    """Copy the images of the shipped models to a folder."""
    sys.stderr.write(f"{args.folder}: {free_photos.collect(args.root, args.folder, args.fewer_drawings)} images\n")


def write_calibration(args: argparse.Namespace) -> None:
    """Write the patches on which IMDN is converted."""
    dataset = PatchDataset(images.iter_folder_recursively(args.images), BLOCK * PATCH_SIDE, args.file.parent)
    write_atomically(args.file, png(draw_calibration_patches(dataset)))


def _train_small_teacher(args: argparse.Namespace, recipe: SmallTeacherRecipe) -> None:
    photos = images.iter_folder(args.images) if args.images else images.iter_package_photos("train")
    truth, enlarged = make_patch_pool(recipe, photos)
    source = args.images.name if args.images else "images in the wheels of scikit-image and scikit-learn"
    metadata = {"recipe": asdict(recipe), "images": source, "command": "python -m workloads.super_resolution train"}

    def save(done: int, teacher: Teacher) -> None:
        save_teacher(args.folder / "teacher.safetensors", teacher, {**metadata, "steps_done": done})

    def progress(done: int, loss: float, teacher: Teacher) -> None:
        sys.stderr.write(f"{done} of {recipe.steps} steps, loss {loss:.6f}\n")
        save(done, teacher)

    # Written again, because a run that only changes kappa or temperature has no steps left to train.
    save(recipe.steps, SmallTeacherTrainer(recipe, truth, enlarged).run(args.folder, progress))


def measure(args: argparse.Namespace) -> None:
    """Print a line of JSON for each method."""
    extra_scorer = load_pyiqa_scorer(args.pyiqa)
    teacher = load_teacher(resolve_path(args.teacher, "teacher") if args.teacher else None)
    originals = [check_test_image(name, image) for name, image in images.iter_folder(args.folder)]
    methods: dict[str, Enlarge | None] = {
        "bicubic": None,
        f"teacher, {teacher.process.steps} steps": multi_step_enlarger(teacher),
        "teacher, one naive step": one_step_enlarger(teacher),
    }
    if args.student:
        student = load_student(resolve_path(args.student, "student"))
        scale = student.shape["scale"]
        require(
            scale == BLOCK, f"--student: only one that enlarges by {BLOCK} can be measured here, got one for {scale}"
        )
        methods["spiking student"] = student.enlarge
    for name, network in methods.items():
        print(json.dumps({"method": name, **score_method(network, originals, extra_scorer=extra_scorer)}), flush=True)  # noqa: T201


def score_method(
    network: Enlarge | None,
    originals: list[images.Image],
    upsampler: Upsampler = upsample_bicubic,
    extra_scorer: ImageScorer = score_nothing,
) -> dict[str, float]:
    """Mean scores over images that are first reduced with the usual bicubic protocol. None uses `upsampler`."""
    image_scores = []
    for image in originals:
        height, width = (side - side % BLOCK for side in image.shape[:2])
        original = np.ascontiguousarray(image[:height, :width])
        low = downsample_bicubic(original)
        enlarged = upsampler(low) if network is None else enlarge_image(network, low, upsampler=upsampler)
        image_scores.append(score_image(enlarged, original) | extra_scorer(enlarged, original))
    return mean_scores(image_scores)


def _add_fast_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("folder", type=Path, metavar="DIR")
    parser.add_argument("--images", type=Path, required=True, help="folder of sharp images to train on")
    parser.add_argument("--student", help="a fast network to start from; the default is random weights")
    parser.add_argument("--device", default="auto", help="auto, cpu, cuda or cuda:N")
    names = ", ".join(asdict(FastRecipe()))
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help=f"one of {names}; repeatable")
    parser.set_defaults(command=train_fast)


def main(arguments: list[str] | None = None) -> int:
    """Run the command and return its exit code."""
    parser = argparse.ArgumentParser(prog="python -m workloads.super_resolution", description=__doc__)
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    commands = parser.add_subparsers(required=True, metavar="COMMAND")
    training = commands.add_parser("train", help="train a teacher")
    training.add_argument("folder", type=Path, metavar="DIR")
    training.add_argument("--images", type=Path, help="folder of images to train on, instead of the built-in ones")
    training.add_argument("--device", default="auto", help="auto, cpu, cuda or cuda:N; with --images")
    photo_keys, small_keys = (", ".join(asdict(recipe)) for recipe in (PhotoRecipe(), SmallTeacherRecipe()))
    names = f"{photo_keys} (without --images: {small_keys})"
    training.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help=f"one of {names}; repeatable")
    training.set_defaults(command=train)
    tuning = commands.add_parser(
        "fine-tune", help="fine-tune an upscaler with single spikes on clean and degraded images"
    )
    tuning.add_argument("folder", type=Path, metavar="DIR")
    tuning.add_argument("--images", type=Path, required=True, help="folder of sharp images to train on")
    tuning.add_argument("--student", default=PHOTOS, help="the upscaler to start from; default: %(default)s")
    tuning.add_argument("--teacher", default=PHOTOS, help="the teacher, for a factor of 4; default: %(default)s")
    tuning.add_argument("--device", default="auto", help="auto, cpu, cuda or cuda:N")
    names = ", ".join(asdict(FineTuningRecipe()))
    tuning.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help=f"one of {names}; repeatable")
    tuning.set_defaults(command=fine_tune)
    _add_fast_options(commands.add_parser("train-fast", help="train the fast network with integer spikes"))
    collecting = commands.add_parser("collect", help="collect the images that the shipped models were trained on")
    collecting.add_argument("root", type=Path, metavar="ROOT", help="where the packages of Debian are unpacked")
    collecting.add_argument("folder", type=Path, metavar="FOLDER")
    collecting.add_argument("--fewer-drawings", action="store_true", help="a third of the drawings, for fine-tuning")
    collecting.set_defaults(command=collect)
    drawing = commands.add_parser("calibration", help="draw the shipped patches on which IMDN is converted")
    drawing.add_argument("images", type=Path, metavar="FOLDER")
    drawing.add_argument("file", type=Path, metavar="FILE.png")
    drawing.set_defaults(command=write_calibration)
    measuring = commands.add_parser("measure", help="measure a teacher")
    measuring.add_argument("folder", type=Path, metavar="FOLDER")
    measuring.add_argument("--teacher", help=f"its checkpoint, or {PHOTOS}; the default is the small teacher")
    measuring.add_argument("--student", help=f"also measure this student: its file, or {STUDENTS[BLOCK]}")
    measuring.add_argument(
        "--pyiqa",
        action="append",
        default=[],
        metavar="NAME",
        help="also compute this measure of pyiqa, such as lpips; repeatable",
    )
    measuring.set_defaults(command=measure)
    args = parser.parse_args(arguments)
    try:
        args.command(args)
    except NeuroFedError as error:
        sys.stderr.write(f"error: {error}\n")
        return error.exit_code
    return 0


if __name__ == "__main__":
    protect_streams()
    sys.exit(main())
