"""Two linear heads score each window of a clip.

chip    each window -> the motion stream;  standardised features -> both heads
host    for each class: the best window of the attention head + the mean window of the mean head
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, cast

import torch
from torch import Tensor, nn

from neuro_engine.built_in import mark_workload_module
from neuro_engine.device import build_like
from neuro_engine.layers import Readout
from workloads.pretrained.classifier import SummedClassifier
from workloads.pretrained.statistics import FeatureStatistics, RidgeHead
from workloads.readers.clips.windows import PREDICTION_WINDOWS
from workloads.tclsta.loose.windows import compute_attention, create_smoothing

HEADS: Final = 4
"""Sums fit the mean head first. Each later head is fitted to the windows that the one before it prefers."""
FIRST_MEAN_FACTOR: Final = 0.5
"""The weight of the mean head beside the attention head, until left-out clips choose one."""
CLASS_BUFFERS: Final = ("ridge_weights", "ridge_biases", "deviations", "choice_weights")


@mark_workload_module
class WindowClassifier(SummedClassifier):
    """From the images of the first W windows of clips (1, B, W intervals S S) to logits. In training, W is 1.

    Attributes:
        ridge_weights: (classes, HEADS, F) the ridge regressions of the sums. Workers weight their windows with them.
        ridge_biases: (classes, HEADS).
        deviations: (classes, HEADS) the standard deviation of their scores over all training windows.
        choice_weights: (classes, F) the attention head for the features of the pretrained stages, which are cached.
            It chooses the windows that train. A class without sums on those stages has zeros.
        head_factors: (2,) the factors on the logits of the attention head and of the mean head.
    """

    ridge_weights: Tensor
    ridge_biases: Tensor
    deviations: Tensor
    choice_weights: Tensor
    head_factors: Tensor

    def __init__(self, stages: nn.Module, features: int, max_spikes: int, class_names: Sequence[str]) -> None:
        classes = len(class_names)
        layers = {
            "stages": stages,
            "statistics": FeatureStatistics(features, classes, max_spikes),
            "mean": Readout(features, classes, leak=0.0, analog_input=True),
            "readout": Readout(features, classes, leak=0.0, analog_input=True),
        }
        super().__init__(layers, class_names)
        self.register_buffer("ridge_weights", torch.zeros(classes, HEADS, features))
        self.register_buffer("ridge_biases", torch.zeros(classes, HEADS))
        self.register_buffer("deviations", torch.zeros(classes, HEADS))
        self.register_buffer("choice_weights", torch.zeros(classes, features))
        self.register_buffer("head_factors", torch.tensor([1.0, FIRST_MEAN_FACTOR]))

    def forward(self, x: Tensor) -> Tensor:
        return self.compute_logits(self.extract_windows(x)).to(x.device)

    def extract_windows(self, x: Tensor) -> Tensor:
        """The features (B, W, F)."""
        features: Tensor = self.layers["stages"](x.to(self.statistics.mean.device))
        return features.reshape(x.shape[1], -1, self.statistics.features)

    def compute_logits(self, features: Tensor) -> Tensor:
        """(B, classes) from the features (B, W, F)."""
        windows = self.statistics(features)
        attended = self.pool(self._score(windows))
        mean: Tensor = self.layers["mean"](windows.mean(1)[None])
        if self.training:  # the calibrated factors suit whole clips, and not single windows
            return attended + FIRST_MEAN_FACTOR * mean
        return self.head_factors[0] * attended + self.head_factors[1] * mean

    def _score(self, windows: Tensor) -> Tensor:
        scores: Tensor = self.layers["readout"](windows.flatten(0, 1)[None])
        return scores.reshape(windows.shape[0], -1, self.statistics.classes)

    def pool(self, scores: Tensor) -> Tensor:
        """(B, classes) from the scores of the attention head (B, W, classes)."""
        clips, count = scores.shape[0], min(int(scores.shape[1]), PREDICTION_WINDOWS)
        # Windows of different spans do not overlap. So one matrix serves all spans, and a graph takes any number
        spans = scores.float().reshape(clips, count, -1)
        smoothed = build_like(spans, create_smoothing, count, 1) @ spans
        return smoothed.reshape(clips, -1, self.statistics.classes).amax(1)

    def classify(self, x: Tensor) -> tuple[Tensor, Tensor | None]:
        """The logits, and the mean `FeatureStatistics.unknown_scores` of the windows if the model has a detector."""
        features = self.extract_windows(x)
        scores = self.statistics.unknown_scores(features) if self.has_sums else None
        return self.compute_logits(features).to(x.device), None if scores is None else scores.mean(1).to(x.device)

    def attend(self, features: Tensor) -> Tensor:
        """The attention (W,) for the predicted class of one clip, from its features (1, W, F)."""
        scores = self._score(self.statistics(features))
        return compute_attention(scores[0, :, self.compute_logits(features).argmax()].float().cpu(), PREDICTION_WINDOWS)

    def scale_logits(self, factor: float) -> None:
        self.head_factors.mul_(factor)

    @torch.no_grad()
    def load_head(self, number: int, head: RidgeHead, *, on_trained_stages: bool = False) -> None:
        """Make a ridge regression the attention head. The first one is also the mean head."""
        deviations = self.statistics.measure_deviations(head)
        self.ridge_weights[:, number] = head.weight
        self.ridge_biases[:, number] = head.bias
        self.deviations[:, number] = deviations
        for name in ("readout",) if number else ("readout", "mean"):
            readout = cast(Readout, self.layers[name])
            readout.weight.copy_(standardise(head.weight.T, deviations).T)
            readout.bias.zero_()
        if not on_trained_stages:
            self.choice_weights.copy_(head.weight / self.statistics.scale.cpu())
        self._note_sums(on_trained_stages=on_trained_stages)

    def list_constant_names(self) -> list[str]:
        return [*super().list_constant_names(), *CLASS_BUFFERS, "head_factors"]


def standardise(scores: Tensor, deviations: Tensor) -> Tensor:
    """Centred scores (..., classes) in standard deviations. Otherwise a class with wide scores wins most maxima."""
    return torch.where(deviations > 0, scores / deviations, 0)
