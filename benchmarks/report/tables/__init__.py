"""The report's chapters, and the tables of each benchmark: which rows of its results file are compared, and how."""

from __future__ import annotations

from typing import Final

from benchmarks.report.tables import (
    chip,
    federation,
    images,
    libraries,
    papers,
    presets,
    privacy,
    speed,
    upscaling,
    videos,
)

CHAPTERS: Final = {
    "The main job and the presets": presets.TABLES,
    "Images": images.TABLES,
    "Videos and captions": videos.TABLES,
    "Super-resolution and interpolation": upscaling.TABLES,
    "The papers' parts": papers.TABLES,
    "Federated learning": federation.TABLES,
    "Privacy and attacks": privacy.TABLES,
    "The chip": chip.TABLES,
    "Speed": speed.TABLES,
    "Other libraries": libraries.TABLES,
}
TABLES: Final = {name: tables for chapter in CHAPTERS.values() for name, tables in chapter.items()}
"""By the name of the results file, in the order of the report."""
