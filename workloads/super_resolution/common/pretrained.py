"""Finds the teacher and the students for photos that come with this package.

Stored runs contain these names, so a name keeps its weights for ever. New weights get a new name.
"""

from __future__ import annotations

from pathlib import Path
from typing import Literal

from neurofed.errors import ConfigError
from neurofed.storage.folders import expand_home

PHOTOS = "shipped:photos"
"""The teacher, and the student that learned from it on clean images. They stand wherever a path is expected."""
STUDENTS = {2: "shipped:x2", 4: "shipped:x4"}
"""The students with single spikes for clean and degraded images, by factor."""
FAST_NETWORKS = {2: "shipped:fast-x2", 4: "shipped:fast-x4"}
"""The networks with integer spikes that `neurofed upscale` uses by default, by factor."""
IMDN = "imdn"
"""The published weights of IMDN. They are not shipped, but downloaded."""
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
        raise ConfigError(f"there is no {kind} {name!r}: use a file, or one of {', '.join(_FILES[kind])}")
    return WEIGHTS_FOLDER / f"{_FILES[kind][name]}.safetensors"
