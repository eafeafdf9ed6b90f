"""Federated video classification with a spiking network: which digits are in a clip, and where do they move?"""

from __future__ import annotations

from workloads.backbones import BackbonePlugin
from workloads.base import Workload
from workloads.tclsta.settings import Settings as TclstaSettings
from workloads.video_classification.settings import PRESETS, Settings

WORKLOAD: Workload[Settings | TclstaSettings] = BackbonePlugin(
    "video-classification",
    "12 classes of moving handwritten digits, which differ in shape and direction of motion",
    PRESETS,
    "workloads.video_classification.task:create_task",
    descriptions={
        "small": "A small spiking network on generated videos. It learns them in about a minute.",
        "tiny": "For a quick test. It takes seconds, and learns little.",
        "full": "The two streams of the workload videos.",
    },
    file_reader="workloads.video_classification.task:create_reader",
)
"""The object that the entry point names."""
