"""Interpolation of decimated images by weighted sparse coding with nonlocal linear regression.

`workloads.interpolation.api.interpolate` is the solver. The workload collects statistics from workers with private
images, and the solver makes dictionaries from them.
"""

from __future__ import annotations

from workloads.base import Workload
from workloads.interpolation.rules import CONFLICTS
from workloads.interpolation.settings import PRESETS, Settings
from workloads.plugin import Plugin

WORKLOAD: Workload[Settings] = Plugin(
    "interpolation",
    "dictionaries of image patches for interpolation, from statistics of local images",
    PRESETS,
    "workloads.interpolation.task:Interpolation",
    file_reader="workloads.interpolation.task:GreyCropReader.from_settings",
    descriptions={
        "small": "Learns dictionaries that enlarge grey images by two, in one round.",
        "tiny": "For a quick test. It takes seconds, and learns little.",
    },
    conflicts=CONFLICTS,
)
"""The object that the entry point names."""
