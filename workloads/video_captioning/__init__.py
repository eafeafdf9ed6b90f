"""Video captioning by object-aware aggregation with a bidirectional temporal graph (OA-BTG), with spikes.

After Zhang and Peng, "Object-aware Aggregation with Bidirectional Temporal Graph for Video Captioning", CVPR 2019. A
spiking network on the core group replaces the convolutional network. `docs/explanation/workload-video-captioning.md`
compares each component with the paper and with the code that its authors released.
"""

from __future__ import annotations

from workloads.backbones import BackbonePlugin
from workloads.base import Workload
from workloads.video_captioning.settings import PRESETS, Settings, fit_sizes

WORKLOAD: Workload[Settings] = BackbonePlugin(
    "video-captioning",
    "captions of clips, from trajectories of their objects; moving digits or folders of clips",
    PRESETS,
    "workloads.video_captioning.task:create_task",
    fit_sizes,
    file_reader="workloads.video_captioning.datasets:FrameSampler.from_settings",
)
"""The object that the entry point names."""
