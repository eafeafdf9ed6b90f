"""Finds the teacher and the student for photos that come with this package."""

from __future__ import annotations

from pathlib import Path
from typing import Literal

from neurofed.storage.folders import expand_home

PHOTOS = "shipped:photos"
"""Stands for the shipped file wherever the path of a teacher or student is expected."""


def resolve_path(name: str, kind: Literal["teacher", "student"]) -> Path:
    """The file that a setting or option names."""
    return Path(__file__).with_name(f"photo_{kind}.safetensors") if name == PHOTOS else expand_home(name)
