"""Image classification in a world that changes during the run, to measure recovery and forgetting."""

from __future__ import annotations

from workloads.base import Workload
from workloads.changing_world.settings import PRESETS, Settings
from workloads.plugin import Plugin

WORKLOAD: Workload[Settings] = Plugin(
    "changing-world",
    "images whose camera, light or classes change during the run",
    PRESETS,
    "workloads.changing_world.task:ChangingWorld",
)
"""The object that the entry point names."""
