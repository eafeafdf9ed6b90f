"""Loads a network of any kind by the name that `upscale --model` takes."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from safetensors import SafetensorError, safe_open

from neurofed.errors import ConfigError
from workloads.super_resolution.common.pretrained import IMDN, IMDN_CHECKPOINT, resolve_path
from workloads.super_resolution.common.weight_file import is_fast_network
from workloads.super_resolution.integer.fast import load_fast_network
from workloads.super_resolution.integer.model import IntegerUpscaler
from workloads.super_resolution.settings import PRESETS, REAL_ESRGAN, Settings

if TYPE_CHECKING:
    from workloads.super_resolution.distilled.photo_student import PhotoStudent


def load_network(name: str) -> IntegerUpscaler | PhotoStudent:
    """A shipped network, the file of a training, or a published one, which is converted once.

    Only its own family is imported.

    Raises:
        ConfigError: if there is no such network, or it cannot be converted.
        DataError: if the file is damaged.
    """
    path = resolve_path(name, "student")
    if (path / IMDN_CHECKPOINT).is_file():
        return load_network(str(path / IMDN_CHECKPOINT))
    if is_fast_network(path):
        return load_fast_network(path)
    open_backbone: Callable[[Settings], IntegerUpscaler]
    preset = _find_preset(name, path)
    if preset == "perceptual":
        from workloads.super_resolution.esrgan.source import open_backbone
    elif preset == "pretrained":
        from workloads.super_resolution.integer.source import open_backbone
    else:
        from workloads.super_resolution.distilled.photo_student import load_student

        return load_student(path)
    try:
        return open_backbone(replace(PRESETS[preset], backbone=name)).eval()
    except ConfigError as error:
        raise ConfigError(str(error).replace("setting 'backbone'", "model", 1)) from None


def _find_preset(name: str, path: Path) -> str:
    """The preset that converts a published network; empty for any other file."""
    if name == IMDN:
        return "pretrained"
    if name == REAL_ESRGAN or path.is_dir():
        return "perceptual"
    try:
        with safe_open(path, framework="pt") as file:
            keys = file.keys()
    except (SafetensorError, OSError):
        if path.suffix != ".pth":
            return ""
        return "perceptual" if path.name.lower().startswith("realesr") else "pretrained"
    if "model.0.weight" in keys:
        return "pretrained"
    return "perceptual" if "body.0.weight" in keys else ""
