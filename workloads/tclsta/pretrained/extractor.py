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

    def extract(self, clips: Array) -> Array:
        """The vectors of `FeatureLayout` for those of `ViewReader`."""
        return self._extract(torch.tensor(clips)).numpy()

    def summarise(self, clips: Tensor) -> Tensor:
        """The start of each vector of `extract`: what the linear heads read."""
        return self._extract(clips)[:, : sum(self.layout.summary_sizes)]

    @torch.no_grad()
    def _extract(self, clips: Tensor) -> Tensor:
        views = map(self.reader.unpack, clips.reshape(-1, self.reader.length))
        return torch.stack([self.layout.extract(clip, self._compute_static) for clip in views])

    def _compute_static(self, frames: Tensor) -> features.StaticFeatures:
        if not self.backbone:
            return features.StaticFeatures(features.compute_hog(frames))
        pixels = (frames.permute(0, 2, 3, 1) * LEVELS).round().byte()
        maps = self.backbone.compute_maps(pixels, last=True)
        return features.describe_spikes(maps, self.backbone.converted, embeds=self.layout.embeds)
