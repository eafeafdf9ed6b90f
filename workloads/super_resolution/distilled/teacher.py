"""Reads and writes the teacher's checkpoint: a network and its schedule, as safetensors with binary16 weights."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import asdict
from pathlib import Path
from typing import Any

import torch
from safetensors import SafetensorError

from neuro_engine.nesting import parse_json
from neurofed.errors import ConfigError, DataError
from workloads.super_resolution.common.pretrained import WEIGHTS_FOLDER
from workloads.super_resolution.common.weight_file import read_weights, write_weights
from workloads.super_resolution.distilled.denoiser import Teacher
from workloads.super_resolution.distilled.diffusion import DiffusionProcess
from workloads.super_resolution.distilled.resnet import ResNet
from workloads.super_resolution.distilled.unet import UNet
from workloads.super_resolution.photos.latent import BLOCK, CHANNELS

DEFAULT_FILE = "teacher.safetensors"
"""File in this package that is used if no other file is given."""


def build_teacher(process: DiffusionProcess, width: int, blocks: int) -> Teacher:
    """An untrained teacher: residual blocks, or the U-Net for 0 blocks."""
    return ResNet(process, width, blocks) if blocks else UNet(process, width)


def save_teacher(path: Path, teacher: Teacher, metadata: Mapping[str, Any], *, packed: bool = False) -> None:
    """Write a checkpoint, completely or not at all.

    Args:
        path: the file.
        teacher: the network with its schedule.
        metadata: how it was trained, as JSON values. They are stored in the file's metadata.
        packed: make the file smaller, as for those that come with this package.

    Raises:
        StorageError: if the file cannot be written.
    """
    process = teacher.process
    shape = {"width": teacher.width, "channels": CHANNELS, "scale": BLOCK, "process": asdict(process)}
    if isinstance(teacher, ResNet):
        shape["blocks"] = len(teacher.blocks)
    header = {"teacher": json.dumps(shape), "about": json.dumps(dict(metadata))}
    write_weights(path, teacher.state_dict(), header, packed=packed)


def load_teacher(path: Path | None = None) -> Teacher:
    """Read a teacher, frozen and in evaluation mode.

    Args:
        path: its checkpoint; None for the one that comes with this package.

    Raises:
        ConfigError: if the file does not exist, or its teacher enlarges by another factor.
        DataError: if the file is not a checkpoint of a teacher.
    """
    path = path or WEIGHTS_FOLDER / DEFAULT_FILE
    if not path.is_file():
        raise ConfigError(f"there is no teacher's checkpoint {path}: train one, see the workload's documentation")
    try:
        weights, header = read_weights(path)
        shape = parse_json(header["teacher"])
        if shape["scale"] != BLOCK or shape["channels"] != CHANNELS:
            raise ConfigError(
                f"{path}: this teacher enlarges by a factor of {shape['scale']}; only {BLOCK} is supported"
            )
        with torch.random.fork_rng(devices=[]):  # a task loads its teacher while it draws the student's weights
            teacher = build_teacher(DiffusionProcess(**shape["process"]), shape["width"], shape.get("blocks", 0))
        teacher.load_state_dict(weights)
    except (SafetensorError, RuntimeError, KeyError, TypeError, ValueError) as error:
        raise DataError(f"{path}: this is not a teacher's checkpoint: {error}") from None
    return teacher.eval().requires_grad_(False)
