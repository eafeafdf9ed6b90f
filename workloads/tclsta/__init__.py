"""Two collaborating spiking streams with spatial-temporal attention (TCLSTA): one for frames, one for motion.

The method follows Peng, Zhao and Zhang, "Two-stream Collaborative Learning with Spatial-Temporal Attention for Video
Classification" (IEEE TCSVT 2018), with spiking backbones on the core group. `docs/explanation/workload-tclsta.md`
compares each component with the paper and its released code.
"""

from __future__ import annotations

from workloads.backbones import BackbonePlugin
from workloads.base import Workload
from workloads.tclsta.settings import PRESETS, Settings

WORKLOAD: Workload[Settings] = BackbonePlugin(
    "tclsta",
    "video classification by a static and a motion stream that collaborate; clips or event recordings",
    PRESETS,
    "workloads.tclsta.motion_alone:create_task",
    file_reader="workloads.tclsta.datasets:create_file_reader",
)
"""The object that the entry point names."""
