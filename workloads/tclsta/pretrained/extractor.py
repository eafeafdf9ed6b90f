"""Computes the fixed features of clips: those of a frozen backbone, and of the optical flow."""

from __future__ import annotations

from functools import cached_property

import torch
from torch import Tensor

from workloads.own_data import Array
from workloads.pretrained.backbone import FrozenBackbone
from workloads.readers.clips.views import LEVELS, ViewReader
from workloads.tclsta.pretrained import features
from workloads.tclsta.settings import HOG, Settings


class FeatureExtractor:
    """Turns what its `reader` reads into features. Its `backbone` is None for histograms of gradients."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self.reader = ViewReader.from_settings(settings)
        self.backbone = None if settings.backbone == HOG else FrozenBackbone(settings)

    @cached_property
    def layout(self) -> features.FeatureLayout:
        """The shapes of the features."""
        info = self.backbone.converted.info if self.backbone else None
        kind = features.FineLayout if self._settings.features == "fine" else features.FeatureLayout
        return kind.create(self._settings.frames, self._settings.size, info)

    @property
    def key(self) -> str:
        """Names all that `extract` depends on, for caches."""
        return f"video features {features.VERSION} {self.backbone.digest if self.backbone else HOG}"

    @torch.no_grad()
    def extract(self, clips: Array) -> Array:
        """The vectors of `FeatureLayout` for those of `ViewReader`."""
        views = map(self.reader.unpack, torch.tensor(clips))
        return torch.stack([self.layout.extract(clip, self._compute_static) for clip in views]).numpy()

    def extract_summaries(self, clips: Array) -> Array:
        """The start of each vector of `extract`: what the linear heads read."""
        return self.extract(clips)[:, : sum(self.layout.summary_sizes)]

    def _compute_static(self, frames: Tensor) -> features.StaticFeatures:
        if not self.backbone:
            return features.StaticFeatures(features.compute_hog(frames))
        pixels = (frames.movedim(1, 3) * LEVELS).round().byte().numpy()
        maps = self.backbone.compute_maps(pixels, last=True)
        return features.describe_spikes(maps, self.backbone.converted, embeds=self.layout.embeds)
