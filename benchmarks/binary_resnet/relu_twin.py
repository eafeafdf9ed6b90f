"""A workload for the network of the preset `resnet18` with ReLUs. The same emulated chip trains it."""

from __future__ import annotations

from dataclasses import replace

from neuro_engine.models import BuildOptions, Classifier
from workloads.image_classification.binary_resnet.model import copy_weights
from workloads.image_classification.binary_resnet.task import BinaryResNetClassification
from workloads.image_classification.binary_resnet.weights import open_weights
from workloads.image_classification.settings import PRESETS
from workloads.plugin import Plugin


class ReluClassification(BinaryResNetClassification):
    """Has the same data, augmentation and optimizer."""

    @property
    def build_options(self) -> BuildOptions:
        return replace(super().build_options, neuron="relu")

    def calibrate(self, model: Classifier) -> None:
        """The pretrained weights as they are."""
        copy_weights(model, open_weights(self.settings))


RELU_TWIN = Plugin(
    "relu-resnet18",
    "the network of resnet18 with ReLUs, for a comparison",
    dict.fromkeys(("small", "resnet18"), replace(PRESETS["resnet18"], steps=1)),
    f"{__name__}:ReluClassification",
    file_reader="workloads.data.transforms:SquareReader.from_settings",
    chips={"resnet18": "vcu128_x5"},
)
