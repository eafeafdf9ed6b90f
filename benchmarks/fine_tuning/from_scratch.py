"""A workload for the networks of the preset `traffic-signs`, also with ReLUs or with a penalty on spikes."""

from __future__ import annotations

import dataclasses
from typing import Literal

from torch import Tensor, nn

from neuro_engine.layers import SpikingLayer, SpikingLinear
from neuro_engine.models import BuildOptions, Classifier, build_classifier
from neuro_engine.models.building import run_relu
from neuro_engine.regularisation import rate_penalty
from workloads.image_classification.settings import PRESETS, Settings
from workloads.image_classification.task import ImageClassification
from workloads.plugin import Plugin
from workloads.task import Loss, RoundContext


@dataclasses.dataclass(frozen=True, kw_only=True)
class ComparedSettings(Settings):
    """Those of image classification, and what the comparison varies besides."""

    neuron: Literal["lif", "relu"] = "lif"
    """`relu` replaces all hidden neurons."""
    rate_weight: float = 0.0
    """Factor on the layers' mean squared firing rate, which is added to the loss."""


class _RectifiedLinear(SpikingLinear):
    def forward(self, x: Tensor) -> Tensor:
        return run_relu(self, x)

    def follow(self, values: bool) -> bool:
        super().follow(values)
        return True


class ComparedClassification(ImageClassification):
    """Trains all networks with the same data, augmentation and optimizer."""

    settings: ComparedSettings

    def create_model(self) -> Classifier:
        s = self.settings
        options = BuildOptions(width=s.width, norm=s.norm, leak=s.leak, neuron=s.neuron)
        model = build_classifier(s.model, len(self.classes), in_channels=3, size=s.size, options=options)
        if s.neuron == "relu":  # the option only concerns convolutions
            for layer in (layer for layer in model.layers.values() if type(layer) is SpikingLinear):
                layer.__class__ = _RectifiedLinear
            model.layers.follow(True)
        return model

    def create_loss(self, model: Classifier, context: RoundContext) -> Loss:
        loss, weight = super().create_loss(model, context), self.settings.rate_weight
        if not weight:
            return loss

        def add_penalty(logits: Tensor, labels: Tensor) -> Tensor:
            penalty = rate_penalty(spikes.values(), 0.0, weight)
            spikes.clear()
            return loss(logits, labels) + penalty

        spikes: dict[nn.Module, Tensor] = {}
        for hook in getattr(self, "_hooks", ()):
            hook.remove()
        layers = (layer for layer in model.modules() if isinstance(layer, SpikingLayer))
        self._hooks = [layer.register_forward_hook(lambda m, _, out: spikes.update({m: out})) for layer in layers]
        return add_penalty


FROM_SCRATCH = Plugin(
    "from-scratch",
    "the networks of traffic-signs, for a comparison",
    {"small": ComparedSettings(**dataclasses.asdict(PRESETS["traffic-signs"]) | {"last_sums": False})},
    f"{__name__}:ComparedClassification",
    file_reader="workloads.readers.squares:SquareReader.from_settings",
)
