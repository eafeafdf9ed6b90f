"""Federated image classification with a spiking network, on folders of images that the workers own."""

from __future__ import annotations

from workloads.backbones import BackbonePlugin
from workloads.base import Workload
from workloads.image_classification.settings import PRESETS, Settings

WORKLOAD: Workload[Settings] = BackbonePlugin(
    "image-classification",
    "images by class: each worker's own folder (--data), or handwritten digits",
    PRESETS,
    "workloads.image_classification.task:create_task",
    file_reader="workloads.data.transforms:SquareReader.from_settings",
    chips={"traffic-signs": "vcu128"},
)
"""The object that the entry point names."""
