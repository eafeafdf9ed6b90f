"""Loads a network of any kind by the name that `upscale --student` takes."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from safetensors import SafetensorError, safe_open

from neurofed.errors import ConfigError
from workloads.super_resolution.common.pretrained import IMDN, resolve_path
from workloads.super_resolution.common.weight_file import is_fast_network
from workloads.super_resolution.integer.fast import load_fast_network
from workloads.super_resolution.integer.model import IntegerUpscaler
from workloads.super_resolution.settings import PRESETS

if TYPE_CHECKING:
    from workloads.super_resolution.distilled.photo_student import PhotoStudent


def load_network(name: str) -> IntegerUpscaler | PhotoStudent:
    """A shipped network, the file of a training, or IMDN, which is converted once. Only its own family is imported.

    Raises:
        ConfigError: if there is no such network, or it cannot be converted.
        DataError: if the file is damaged.
    """
    path = resolve_path(name, "student")
    if is_fast_network(path):
        return load_fast_network(path)
    if name != IMDN and not _is_imdn_file(path):
        from workloads.super_resolution.distilled.photo_student import load_student

        return load_student(path)
    from workloads.super_resolution.integer.source import open_backbone

    try:
        return open_backbone(replace(PRESETS["pretrained"], backbone=name)).eval()
    except ConfigError as error:
        raise ConfigError(str(error).replace("setting 'backbone'", "student", 1)) from None


def _is_imdn_file(path: Path) -> bool:
    try:
        with safe_open(path, framework="pt") as file:
            return "model.0.weight" in file.keys()  # noqa: SIM118
    except (SafetensorError, OSError):
        return path.suffix == ".pth"
