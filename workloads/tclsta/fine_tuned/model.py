"""The motion stream.

chip    each image of a clip -> two stages of a converted ResNet;  standardised features -> readout
host    spikes -> how often and where each channel fires, image by image;  the choice of a view
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, cast

import torch
from torch import Tensor

from neuro_engine.built_in import mark_workload_module
from neuro_engine.kernels.choice import is_exporting
from neuro_engine.models.pretrained.stages import run_stages
from neuro_engine.models.pretrained.trained_stages import compute_place_moments, train_stages_at_once
from workloads.pretrained.classifier import LinearClassifier
from workloads.pretrained.family import Backbone
from workloads.pretrained.stages import TunedStages
from workloads.readers.clips.changes import MAX_VIEWS
from workloads.tclsta.settings import COLOURS, Settings

STAGES: Final = 2
_VIEW_ADVANTAGE: Final = 1.15
"""A view that leaves somebody out is taken if it divides the squared distance from the training clips by this."""


@mark_workload_module
class MotionStages(TunedStages):
    """From the images of clips (1, B, intervals S S) to their features (1, B, F), in the order of the images."""

    def __init__(self, backbone: Backbone, settings: Settings, stages: int = STAGES) -> None:
        super().__init__(backbone, stages, settings.size)
        self._size = settings.size
        channels = [backbone.info.channels(stage + 1) for stage in range(stages)]
        self.features = settings.frames // COLOURS * (sum(channels) + 2 * channels[0])

    def forward(self, x: Tensor) -> Tensor:
        """Plain means would forget where a hand is, so the first stage also gives its moments."""
        images = x.reshape(1, -1, COLOURS, self._size, self._size)
        stages = self._choose_stages()
        if (features := train_stages_at_once(stages, images, moments=True)) is not None:
            return features.reshape(1, -1, self.features)
        outputs = run_stages(stages, images, means=True)
        parts = [cast(Tensor, output.means) for output in outputs]
        return torch.cat([*parts, compute_place_moments(outputs[0].maps)], 2).reshape(1, -1, self.features)


@mark_workload_module
class MotionClassifier(LinearClassifier):
    """From the views of clips (1, B, V intervals S S) to logits. Absent views are 0. Training sees only the first."""

    def __init__(
        self, backbone: Backbone, settings: Settings, class_names: Sequence[str], stages: MotionStages | None = None
    ) -> None:
        stages = MotionStages(backbone, settings) if stages is None else stages
        super().__init__(stages, stages.features, backbone.info.max_spikes, class_names)
        self.view_size = settings.frames * settings.size**2

    def forward(self, x: Tensor) -> Tensor:
        if self.training:
            return super().forward(x[..., : self.view_size])
        return self.classify(x)[0]

    def compute_features(self, inputs: Tensor) -> Tensor:
        """Those of the first view."""
        return super().compute_features(inputs[..., : self.view_size])

    def classify(self, x: Tensor) -> tuple[Tensor, Tensor | None]:
        """The logits, and the `FeatureStatistics.unknown_scores` if the model has a detector."""
        features, scores, _ = self.choose_views(x)
        logits = self.layers["readout"](self.statistics(features)[None])
        return logits.to(x.device), None if scores is None else scores.to(x.device)

    def choose_views(self, x: Tensor) -> tuple[Tensor, Tensor | None, Tensor]:
        """Of each clip, the view that is most like the training clips: its features, unknown score and images."""
        x = x.to(self.statistics.mean.device)
        views = self._iter_traced_views(x) if is_exporting() else self._iter_views(x)
        features, scores, images = next(views)
        if scores is None:
            return features, None, images
        for other_features, other_scores, other_images in views:
            is_better = (other_images != 0).any(1) & (_VIEW_ADVANTAGE * cast(Tensor, other_scores) < scores)
            scores = torch.where(is_better, cast(Tensor, other_scores), scores)
            features = torch.where(is_better[:, None], other_features, features)
            images = torch.where(is_better[:, None], other_images, images)
        return features, scores, images

    def _iter_views(self, x: Tensor) -> Iterator[tuple[Tensor, Tensor | None, Tensor]]:
        """The candidates of `choose_views`. Absent views do not pass through the network."""
        first, *others = x[0].split(self.view_size, 1)
        features = self.layers["stages"](first[None])[0]
        yield features, self._score(features), first
        for images in others:
            present = images.any(1)
            if not present.any():
                return
            features = features.index_put((present,), self.layers["stages"](images[present][None])[0])
            yield features, self._score(features), images

    def _iter_traced_views(self, x: Tensor) -> Iterator[tuple[Tensor, Tensor | None, Tensor]]:
        """The same for a graph, which takes any number of views. It repeats them, because none can win twice."""
        clips = x.shape[1]
        features = self.layers["stages"](x.reshape(1, -1, self.view_size)).reshape(clips, -1, self.statistics.features)
        scores, images = self._score(features), x.reshape(clips, -1, self.view_size)

        def select(values: Tensor, view: int) -> Tensor:
            return torch.cat([values] * MAX_VIEWS, 1)[:, view]

        for view in range(MAX_VIEWS):
            yield select(features, view), None if scores is None else select(scores, view), select(images, view)

    def _score(self, features: Tensor) -> Tensor | None:
        return self.statistics.unknown_scores(features) if self.has_sums else None
