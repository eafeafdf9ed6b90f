"""Two linear heads score each window of a clip.

chip    each window -> the frozen motion stream;  standardised features -> both heads
host    for each class: the best window of the attention head + the mean window of the mean head
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, cast

import torch
from torch import Tensor

from neuro_engine.layers import Readout
from workloads.pretrained.classifier import SummedClassifier
from workloads.pretrained.network import WithBackbone
from workloads.pretrained.statistics import FeatureStatistics, RidgeHead
from workloads.tclsta.fine_tuned.model import MotionStages
from workloads.tclsta.loose.windows import PREDICTION_WINDOWS, compute_attention, create_smoothing

HEADS: Final = 4
"""Sums fit the mean head first. Each later head is fitted to the windows that the one before it prefers."""
FIRST_MEAN_FACTOR: Final = 0.5
"""The weight of the mean head beside the attention head, until left-out clips choose one."""


class WindowClassifier(SummedClassifier):
    """From the features of the windows of clips (1, B, PREDICTION_WINDOWS F) to logits.

    Attributes:
        ridge_weights: (classes, HEADS, F) the ridge regressions of the sums. Workers weight their windows with them.
        ridge_biases: (classes, HEADS).
        deviations: (classes, HEADS) the standard deviation of their scores over all training windows.
        head_factors: (2,) the factors on the logits of the attention head and of the mean head.
    """

    ridge_weights: Tensor
    ridge_biases: Tensor
    deviations: Tensor
    head_factors: Tensor
    _smoothing: Tensor

    def __init__(self, features: int, max_spikes: int, class_names: Sequence[str]) -> None:
        classes = len(class_names)
        layers = {
            "statistics": FeatureStatistics(features, classes, max_spikes),
            "mean": Readout(features, classes, leak=0.0, analog_input=True),
            "readout": Readout(features, classes, leak=0.0, analog_input=True),
        }
        super().__init__(layers, class_names)
        self.register_buffer("ridge_weights", torch.zeros(classes, HEADS, features))
        self.register_buffer("ridge_biases", torch.zeros(classes, HEADS))
        self.register_buffer("deviations", torch.zeros(classes, HEADS))
        self.register_buffer("head_factors", torch.tensor([1.0, FIRST_MEAN_FACTOR]))
        self.register_buffer("_smoothing", create_smoothing(PREDICTION_WINDOWS), persistent=False)

    def forward(self, x: Tensor) -> Tensor:
        windows = self.statistics(self._divide(x))
        attended = self.pool(self._score(windows))
        mean = self.layers["mean"](windows.mean(1)[None])
        return cast(Tensor, self.head_factors[0] * attended + self.head_factors[1] * mean)

    def _divide(self, x: Tensor) -> Tensor:
        return x.reshape(-1, PREDICTION_WINDOWS, self.statistics.features)

    def _score(self, windows: Tensor) -> Tensor:
        scores: Tensor = self.layers["readout"](windows.flatten(0, 1)[None])
        return scores.reshape(-1, PREDICTION_WINDOWS, self.statistics.classes)

    def pool(self, scores: Tensor) -> Tensor:
        """(B, classes) from the scores of the attention head (B, PREDICTION_WINDOWS, classes)."""
        return (self._smoothing.to(scores.device) @ scores.float()).amax(1)

    def classify(self, x: Tensor) -> tuple[Tensor, Tensor | None]:
        """The logits, and the mean `FeatureStatistics.unknown_scores` of the windows if the model has a detector."""
        scores = self.statistics.unknown_scores(self._divide(x)) if self.has_sums else None
        return self(x), None if scores is None else scores.mean(1)

    def attend(self, x: Tensor) -> Tensor:
        """The attention (PREDICTION_WINDOWS,) for the predicted class of one clip."""
        scores = self._score(self.statistics(self._divide(x)))
        return compute_attention(scores[0, :, self(x).argmax()].float().cpu())

    @torch.no_grad()
    def load_head(self, number: int, head: RidgeHead) -> None:
        """Make a ridge regression the attention head. The first one is also the mean head."""
        deviations = self.statistics.measure_deviations(head)
        self.ridge_weights[:, number] = head.weight
        self.ridge_biases[:, number] = head.bias
        self.deviations[:, number] = deviations
        for name in ("readout",) if number else ("readout", "mean"):
            readout = cast(Readout, self.layers[name])
            readout.weight.copy_(standardise(head.weight.T, deviations).T)
            readout.bias.zero_()
        self.head_factors.copy_(torch.tensor([1.0, FIRST_MEAN_FACTOR]))
        self._note_sums(on_trained_stages=False)

    def list_constant_names(self) -> list[str]:
        return [*super().list_constant_names(), "ridge_weights", "ridge_biases", "deviations", "head_factors"]


def standardise(scores: Tensor, deviations: Tensor) -> Tensor:
    """Centred scores (..., classes) in standard deviations. Otherwise a class with wide scores wins most maxima."""
    return torch.where(deviations > 0, scores / deviations, 0)


class WindowNetwork(WithBackbone[WindowClassifier]):
    """The whole network. Its input has the images of a clip's windows (1, B, PREDICTION_WINDOWS intervals S S)."""

    def __init__(self, stages: MotionStages, trained: WindowClassifier) -> None:
        super().__init__(stages, trained.eval())

    def forward(self, x: Tensor) -> Tensor:
        logits: Tensor = self.trained(self._extract(x))
        return logits

    def classify(self, x: Tensor) -> tuple[Tensor, Tensor | None]:
        """See `WindowClassifier`."""
        return self.trained.classify(self._extract(x))

    def attend(self, x: Tensor) -> Tensor:
        """See `WindowClassifier`."""
        return self.trained.attend(self._extract(x))

    def _extract(self, x: Tensor) -> Tensor:
        return extract_features(self.layers["backbone"], x).float()


def extract_features(stages: torch.nn.Module, images: Tensor) -> Tensor:
    """(1, windows, F) in float16, in which they are cached."""
    features: Tensor = stages(images)
    return features.half()
