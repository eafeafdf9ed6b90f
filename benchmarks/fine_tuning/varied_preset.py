"""A workload for the recipe `gradual`, also with the ReLU peer's scaling or augmentation."""

from __future__ import annotations

import dataclasses
from typing import Literal

import numpy as np
from torch import Tensor

from neuro_engine.models import prepare_input
from workloads.data.distortion import shift
from workloads.data.transforms import Pixels, as_tensor
from workloads.image_classification.fine_tuned import FineTunedClassification
from workloads.image_classification.settings import PRESETS, Settings
from workloads.plugin import Plugin

_GRADUAL = dataclasses.replace(PRESETS["fine-tuned"], recipe="gradual")
_WHITE_QUANTILE, _DARK_LEVELS = 0.95, 5.0


@dataclasses.dataclass(frozen=True, kw_only=True)
class VariedSettings(Settings):
    """Those of image classification, and how images are scaled and augmented."""

    scaling: Literal["standardised", "imagenet", "exposure"] = "standardised"
    """`exposure` brightens each image until its brightest parts are white, and then scales it as ImageNet's."""
    warps: bool = True


class VariedClassification(FineTunedClassification):
    """The preset's task, with the peer's scaling or augmentation."""

    def scale_images(self, pixels: Tensor) -> Tensor:
        if self._varied.scaling == "standardised":
            return super().scale_images(pixels)
        images = pixels.movedim(3, 1).float()
        white: Tensor | float = 255.0
        if self._varied.scaling == "exposure":
            white = images.flatten(1).quantile(_WHITE_QUANTILE, 1).view(-1, 1, 1, 1) + _DARK_LEVELS
        return prepare_input(images / white, self.backbone.info.input)[None]

    def encode(self, arrays: Pixels, rng: np.random.Generator | None = None) -> Tensor:
        if rng is None or self._varied.warps:
            return super().encode(arrays, rng)
        return super().encode(shift(as_tensor(arrays).movedim(3, 1), rng, mirror=False).movedim(1, 3).numpy())

    @property
    def _varied(self) -> VariedSettings:
        assert isinstance(self.settings, VariedSettings)
        return self.settings


VARIED = Plugin(
    "varied-fine-tuning",
    "the preset fine-tuned, for an ablation",
    dict.fromkeys(("small", "fine-tuned"), VariedSettings(**dataclasses.asdict(_GRADUAL))),
    f"{__name__}:VariedClassification",
    file_reader="workloads.readers.squares:SquareReader.from_settings",
    codecs={"fine-tuned": "int8"},
)
