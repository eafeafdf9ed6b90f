"""The motion stream together with the linear heads of the frozen streams."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import torch
from torch import Tensor

from neuro_engine.built_in import mark_workload_module
from workloads.pretrained.family import Backbone
from workloads.pretrained.network import WithBackbone
from workloads.pretrained.statistics import Sums
from workloads.readers.clips.views import LEVELS
from workloads.tclsta.fine_tuned.model import MotionClassifier
from workloads.tclsta.fused.frozen_streams import FrozenStreams
from workloads.tclsta.pretrained.fusion import EQUAL_WEIGHT, LinearHeads
from workloads.tclsta.pretrained.model import FINE_MOTION_FACTOR, FINE_RIDGE, LOGITS_PER_SCORE
from workloads.tclsta.settings import Settings


@mark_workload_module
class FusedClassifier(MotionClassifier):
    """Its input has a clip's views, and then its summaries from 0 to 1. The motion stream trains as if it were alone.

    Attributes:
        summary_sizes: the number of features of each summary.
        linear: the linear heads of the summaries.
        head_weights: (1, E) the weight of each of them.
        stream_weights: (2,) the factors on the logits of the motion stream, and on those of the linear heads.
    """

    head_weights: Tensor
    stream_weights: Tensor

    def __init__(self, backbone: Backbone, sizes: Mapping[str, int], settings: Settings, names: Sequence[str]) -> None:
        super().__init__(backbone, settings, names)
        self.summary_sizes = list(sizes.values())
        self._score_factors = [FINE_MOTION_FACTOR if name.startswith("motion") else 1.0 for name in sizes]
        self.linear = LinearHeads(self.summary_sizes, names, balanced=settings.balances_head, ridge=FINE_RIDGE)
        self.register_buffer("head_weights", torch.full((1, len(sizes)), EQUAL_WEIGHT))
        self.register_buffer("stream_weights", torch.ones(2))

    def list_constant_names(self) -> list[str]:
        heads = self.linear.state_dict(prefix="linear.")
        return [*super().list_constant_names(), *heads, "head_weights", "stream_weights"]

    def scale_logits(self, factor: float) -> None:
        self.stream_weights.mul_(factor)

    def leave_site_out(self, sums: Sums) -> bool:
        """Only the motion stream answers then, because the linear heads have learned the site too."""
        if is_left_out := super().leave_site_out(sums):
            self.stream_weights.copy_(torch.tensor([1.0, 0.0]))
        return is_left_out

    def split_input(self, x: Tensor) -> tuple[Tensor, Tensor]:
        """The views, and the summaries."""
        return _split_end(x, sum(self.summary_sizes))

    def compute_frozen_logits(self, scores: Tensor) -> Tensor:
        """(B, K) from the scores of the linear heads (B, K, E)."""
        weights = self.head_weights * self.head_weights.new_tensor(self._score_factors)
        return LOGITS_PER_SCORE * self.linear.fuse(scores, weights)

    def classify(self, x: Tensor) -> tuple[Tensor, Tensor | None]:
        """See `MotionClassifier`. The unknown scores are weighted like the logits."""
        views, rest = self.split_input(x)
        motion, motion_scores = super().classify(views)
        summaries = rest[0].split(self.summary_sizes, 1)
        frozen_scores = self.linear.compute_unknown_scores(summaries, self.head_weights)
        if motion_scores is None or frozen_scores is None:
            return motion, motion_scores
        motion_weight, frozen_weight = self.stream_weights
        logits = motion_weight * motion + frozen_weight * self.compute_frozen_logits(self.linear(summaries))
        return logits, torch.lerp(motion_scores, frozen_scores, frozen_weight / self.stream_weights.sum())


@mark_workload_module
class FusedNetwork(WithBackbone[FusedClassifier]):
    """The whole network. Its input has a clip's views, and then the vector of `JointReader.frames`."""

    def __init__(self, streams: FrozenStreams, frames_size: int, trained: FusedClassifier) -> None:
        super().__init__(streams.network.layers["backbone"] if streams.network else None, trained.eval())
        self._streams = streams
        self._frames_size = frames_size

    def forward(self, x: Tensor) -> Tensor:
        return self.classify(x)[0]

    def split_input(self, x: Tensor) -> tuple[Tensor, Tensor]:
        """The views, and the frames."""
        return _split_end(x, self._frames_size)

    def classify(self, x: Tensor) -> tuple[Tensor, Tensor | None]:
        """See `FusedClassifier`."""
        views, frames = self.split_input(x)
        summaries = self._streams.summarise(frames[0].byte())
        return self.trained.classify(torch.cat([views, summaries[None] / LEVELS], 2))


def _split_end(x: Tensor, size: int) -> tuple[Tensor, Tensor]:
    """Split off the last values. The views before them are not counted, because a graph takes any number of them."""
    return x[..., :-size], x[..., -size:].reshape(1, -1, size)
