"""A classifier on a pretrained backbone, in two parts.

    frozen      image -> stages -> mean spikes of each channel in each stage, and the last maps if later stages train
    trained     [later stages] -> standardisation -> hidden layer with binary spikes -> readout

The frozen part's output is one vector for each image, which is cached. Only the trained part is a run's model. With
`fine_tune`, no stage is frozen, and the readout takes the standardised features directly. A whole, frozen CLIP gives
the means of its last stage but one, and its embedding.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from typing import cast

import torch
from torch import Tensor, nn

from neuro_engine.built_in import mark_workload_module
from neuro_engine.layers import EngineLayer, Readout, SpikingLinear, engine_layers
from neuro_engine.neuron import LIF
from workloads.image_classification.settings import Settings
from workloads.pretrained.classifier import LinearClassifier, SummedClassifier
from workloads.pretrained.family import Backbone, BackboneShape
from workloads.pretrained.network import WithBackbone
from workloads.pretrained.stages import PooledStages, TunedStages
from workloads.pretrained.statistics import FeatureStatistics, RidgeHead

_MIN_HIDDEN, _MIN_HIDDEN_PER_CLASS = 128, 12
_INITIAL_CURRENT_STD = 0.5
_LOWEST_SCORE, _SCORE_RANGE = -0.1, 1.0
"""The ridge scores at which a class's neurons begin to fire, and over which their rate rises to 1."""
_LOGITS_PER_SCORE = 8.0
"""Until the confidence is calibrated."""


def uses_embedding(info: BackboneShape, settings: Settings) -> bool:
    """Whether the features include the backbone's embedding. Its attention pool fits only the unchanged last stage."""
    return info.embedding_size > 0 and settings.stages == info.stages and not settings.trained_stages


def list_feature_sizes(info: BackboneShape, settings: Settings) -> list[int]:
    """The number of features from each stage that gives some, and from the embedding."""
    channels = [info.channels(stage) for stage in range(1, settings.stages + 1)]
    return [*channels[-2:-1], info.embedding_size] if uses_embedding(info, settings) else channels


def build_frozen_stages(backbone: Backbone, settings: Settings) -> PooledStages:
    """The stages that never train. If all train, it only flattens the image."""
    stages = range(1, settings.first_trained_stage)
    keeps_maps, embeds = settings.trained_stages > 0, uses_embedding(backbone.info, settings)
    return PooledStages(backbone, stages, settings.size, trainable=False, keeps_maps=keeps_maps, embeds=embeds)


def _build_later_stages(backbone: Backbone, settings: Settings, *, trainable: bool) -> PooledStages:
    stages = range(settings.first_trained_stage, settings.stages + 1)
    return PooledStages(backbone, stages, settings.size, trainable=trainable)


@mark_workload_module
class _RepeatSteps(nn.Module):
    """(1, B, F) to (T, B, F) in the same memory, so that the engines compute its current once."""

    def __init__(self, steps: int) -> None:
        super().__init__()
        self.steps = steps

    def forward(self, x: Tensor) -> Tensor:
        return x.expand(self.steps, -1, -1)


def _count_features(backbone: Backbone, settings: Settings) -> int:
    return sum(list_feature_sizes(backbone.info, settings))


@mark_workload_module
class FeatureClassifier(SummedClassifier):
    """Has a hidden layer with binary spikes, after the stages of `train_stages`."""

    def __init__(self, backbone: Backbone, settings: Settings, class_names: Sequence[str]) -> None:
        classes, features = len(class_names), _count_features(backbone, settings)
        # A power of two, so that `--initial` can add a few classes
        neurons = max(_MIN_HIDDEN, 1 << (_MIN_HIDDEN_PER_CLASS * classes - 1).bit_length())
        hidden = SpikingLinear(features, neurons, norm="none", neuron=LIF(settings.leak, reset="soft"))
        nn.init.normal_(hidden.weight, std=_INITIAL_CURRENT_STD / math.sqrt(features))
        layers = {
            **({"stages": _build_later_stages(backbone, settings, trainable=True)} if settings.train_stages else {}),
            "statistics": FeatureStatistics(features, classes, backbone.info.max_spikes),
            "repeat": _RepeatSteps(settings.steps),
            "hidden": hidden,
            "readout": Readout(neurons, classes, leak=0.0),
        }
        super().__init__(layers, class_names)
        self._steps = settings.steps

    @torch.no_grad()
    def load_ridge(self, ridge: RidgeHead, *, on_trained_stages: bool = False) -> None:
        """Make the spiking layers compute a linear classifier.

        Each class gets n neurons whose current is its score. Their biases differ by 1 / (n T), so their spikes in T
        steps count the score in n T levels. The readout adds them up. Other neurons stay random, without effect.
        """
        hidden, readout = cast(SpikingLinear, self.layers["hidden"]), cast(Readout, self.layers["readout"])
        classes, each = len(ridge.bias), len(hidden.weight) // len(ridge.bias)
        offsets = (torch.arange(each) + 0.5) / (each * self._steps)
        currents = (ridge.bias[:, None] - _LOWEST_SCORE) / _SCORE_RANGE + offsets
        hidden.weight[: classes * each] = ridge.weight.repeat_interleave(each, 0) / _SCORE_RANGE
        cast(Tensor, hidden.bias)[: classes * each] = currents.flatten()
        self._note_sums(on_trained_stages=on_trained_stages)
        readout.weight.zero_()
        readout.bias.zero_()
        sums = torch.eye(classes).repeat_interleave(each, 1)
        readout.weight[:, : classes * each] = sums * (_LOGITS_PER_SCORE * _SCORE_RANGE / each)

    def estimate_logits(self, scores: Tensor) -> Tensor:
        """What the layers of `load_ridge` make of ridge scores (B, classes), if their neurons do not leak."""
        hidden = cast(SpikingLinear, self.layers["hidden"])
        levels = len(hidden.weight) // scores.shape[1] * self._steps
        rates = ((scores - _LOWEST_SCORE) / _SCORE_RANGE).clamp(0, 1)
        return (rates * levels).round() * (_LOGITS_PER_SCORE * _SCORE_RANGE / levels)


@mark_workload_module
class TunedClassifier(LinearClassifier):
    """That of `fine_tune`: all stages train, and the head is linear."""

    def __init__(self, backbone: Backbone, settings: Settings, class_names: Sequence[str]) -> None:
        stages = TunedStages(backbone, settings.stages, settings.size)
        super().__init__(stages, _count_features(backbone, settings), backbone.info.max_spikes, class_names)


@mark_workload_module
class PretrainedClassifier(WithBackbone[SummedClassifier]):
    """The whole network, from scaled images (1, B, 3, S, S) to logits (B, classes). It shares the trained layers."""

    def __init__(self, backbone: Backbone, settings: Settings, trained: SummedClassifier) -> None:
        super().__init__(build_frozen_stages(backbone, settings), trained)
        self._backbone = backbone  # while it is held, `open_backbone` shares it
        # Until sums follow the training, the statistics are those of the pretrained stages, and the detector uses these
        self.reference = _build_later_stages(backbone, settings, trainable=False) if settings.trained_stages else None
        for name, layer in self.engine_layers():
            layer.name = name

    def engine_layers(self) -> Iterator[tuple[str, EngineLayer]]:
        """See `SpikingNetwork`. Those that only the detector needs are counted too."""
        yield from super().engine_layers()
        if reference := getattr(self, "reference", None):
            yield from ((f"reference.{name}", layer) for name, layer in engine_layers(reference))

    def classify(self, images: Tensor) -> tuple[Tensor, Tensor | None]:
        """The logits, and the scores (B,) of `FeatureStatistics.unknown_scores` if the model has a detector."""
        return self.classify_vectors(self.extract_vectors(images))

    def extract_vectors(self, images: Tensor) -> Tensor:
        """The output of the frozen stages (1, B, F)."""
        vectors: Tensor = self.layers["backbone"](images)
        return vectors

    def classify_vectors(self, vectors: Tensor) -> tuple[Tensor, Tensor | None]:
        """As `classify`, for the result of `extract_vectors`."""
        trained = self.trained
        if not trained.has_sums:
            return trained(vectors), None
        if self.reference and trained.summed_classes > 0:
            return trained(vectors), trained.statistics.unknown_scores(self.reference(vectors)[0])
        features: list[Tensor] = []
        with trained.statistics.register_forward_pre_hook(lambda _layer, inputs: features.extend(inputs)):
            logits = trained(vectors)
        return logits, trained.statistics.unknown_scores(features[0][0])
