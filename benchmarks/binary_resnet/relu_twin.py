"""A workload for the network of the presets `resnet18` and `resnet18-counts` with ReLUs, on the same emulated chip.

It is `resnet18-counts` without rounding and clipping: the first weights, the batch and the learning rates are equal.
It is also granted multipliers in FP and WG, which the published chip lacks.
"""

from __future__ import annotations

from neuro_engine.models import BuildOptions
from workloads.image_classification.binary_resnet.counts_task import CountsResNetClassification
from workloads.image_classification.settings import PRESETS
from workloads.plugin import Plugin


class ReluClassification(CountsResNetClassification):
    """Has the same data, augmentation, first weights and optimizer."""

    @property
    def build_options(self) -> BuildOptions:
        return BuildOptions(width=self.settings.width, norm="batch", neuron="relu")


RELU_TWIN = Plugin(
    "relu-resnet18",
    "the network of resnet18 with ReLUs, for a comparison",
    dict.fromkeys(("small", "resnet18-counts"), PRESETS["resnet18-counts"]),
    f"{__name__}:ReluClassification",
    file_reader="workloads.readers.squares:SquareReader.from_settings",
    chips={"resnet18-counts": "vcu128_x5"},
    codecs={"resnet18-counts": "int8"},
)
