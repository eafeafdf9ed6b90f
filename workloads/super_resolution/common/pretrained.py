"""Finds the teacher and the upscalers for photos that come with this package.

Stored runs contain these names, so a name keeps its weights for ever. New weights get a new name.
"""

from __future__ import annotations

from pathlib import Path
from typing import Literal

from neurofed.errors import ConfigError
from neurofed.storage.folders import expand_home
from workloads.super_resolution.settings import FAST_NETWORKS, IMDN, PHOTOS, STUDENTS

__all__ = ["FAST_NETWORKS", "IMDN", "IMDN_CHECKPOINT", "PHOTOS", "STUDENTS", "WEIGHTS_FOLDER", "resolve_path"]

IMDN_CHECKPOINT = "imdn_baseline.pth"
WEIGHTS_FOLDER = Path(__file__).parents[1]
_PREFIX = "shipped:"
_FILES = {
    "teacher": {PHOTOS: "photo_teacher"},
    "student": {
        PHOTOS: "photo_student",
        STUDENTS[2]: "photo_student_x2",
        STUDENTS[4]: "photo_student_x4",
        FAST_NETWORKS[2]: "fast_x2",
        FAST_NETWORKS[4]: "fast_x4",
    },
}


def resolve_path(name: str, kind: Literal["teacher", "student"]) -> Path:
    """The file that a setting or option names. Raises `ConfigError` if no shipped file has such a name."""
    if not name.startswith(_PREFIX):
        return expand_home(name)
    if name not in _FILES[kind]:
        noun = "teacher" if kind == "teacher" else "upscaler"
        raise ConfigError(f"there is no {noun} {name!r}: use a file, or one of {', '.join(_FILES[kind])}")
    return WEIGHTS_FOLDER / f"{_FILES[kind][name]}.safetensors"
