"""Writes the caption of one clip with a model on a pretrained backbone, and draws what it attends to."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np
import torch

from workloads.data.captions import Words
from workloads.prediction import UNKNOWN_ABOVE
from workloads.readers.videos import Bytes
from workloads.video_captioning.clips.regions import Regions
from workloads.video_captioning.graph import Floats
from workloads.video_captioning.inference import CaptionWriter
from workloads.video_captioning.plots import draw_trajectories
from workloads.video_captioning.pretrained.features import Features, describe_maps, read_trajectories, stack_features
from workloads.video_captioning.pretrained.model import FeatureCaptioner, PretrainedCaptioner


class DescribedClip(NamedTuple):
    """The caption of a clip.

    Attributes:
        words: the caption.
        trajectories: the regions in the order of the graph, as fractions of a frame's side. None without objects.
        attention: (L, K) of each word to each trajectory.
        warning: why the caption should not be trusted; otherwise empty.
    """

    words: Words
    trajectories: Regions | None
    attention: Floats
    warning: str

    def draw(self, frames: Bytes) -> Bytes:
        """See `plot_trajectories`. The frames may have any size."""
        linked = self.trajectories
        scaled = linked and Regions(linked.boxes * np.float32(frames.shape[1]), linked.present)
        return draw_trajectories(frames.astype(np.float32) / np.float32(255), scaled, self.attention)


@torch.no_grad()
def describe_features(model: FeatureCaptioner, weights: Sequence[float], features: Features) -> DescribedClip:
    """Caption a clip with a model in evaluation mode. `weights` are those of its branches."""
    s, x = model.settings, stack_features([features])
    inputs = model.split_inputs(x)
    writer = CaptionWriter(s, model.lexicon.vocabulary)
    words, attention, branch = writer.write_with_attention(model, model.encode_inputs(x), weights)
    trajectories = None if s.order == "frames" else read_trajectories(inputs, s.directions[branch])
    unknown = model.statistics.unknown_scores(inputs.means.mean(0))
    is_unknown = unknown is not None and float(unknown) > UNKNOWN_ABOVE
    warning = "this clip is unlike those of the training: do not trust its caption" if is_unknown else ""
    return DescribedClip(words, trajectories, attention, warning)


@torch.no_grad()
def describe_frames(
    network: PretrainedCaptioner, weights: Sequence[float], frames: Bytes, regions: Regions | None = None
) -> DescribedClip:
    """`describe_features` for frames (T, S, S, 3), and a detector's regions if there are any."""
    features = describe_maps(network.compute_last_maps(frames), regions, network.trained.settings, network.embed)
    return describe_features(network.trained, weights, features)
