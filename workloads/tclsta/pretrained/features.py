"""The fixed features of a clip. They are computed once, and cached as one vector of bytes.

summaries    of each stream in each view: the root mean square over the frames, and for motion also that of the
                 changes between frames, which have its rhythm, or those of `descriptors`. The linear heads read them
maps         of each stream in the moving region, frame by frame. The spiking layers read them
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import ClassVar, Final, NamedTuple

import torch
from torch import Tensor

from workloads.pretrained.family import Backbone, BackboneShape
from workloads.readers.clips.motion import FINE_HISTOGRAM_SHAPE, HISTOGRAM_SHAPE
from workloads.readers.clips.views import LEVELS, ClipViews, split_vector
from workloads.tclsta.pretrained.descriptors import (
    GRID_SIZE,
    MAX_CONTRAST,
    MOMENTS_SIZE,
    average_cells,
    normalise,
    summarise_grid,
    summarise_moments,
)

VERSION: Final = 1
"""Raise it when the same backbone and video give other features, so that caches are renewed."""
SUMMARIES: Final = ("static/frame", "static/region", "motion/frame", "motion/region")
STATIC_FRAME_STEP: Final = 2
"""The static stream sees every second frame. Its backbone is most of the work."""
_FINE_STATIC_STEP, _FINE_STATIC_SIDE, _FINE_FLOWS_A_STEP = 4, 2, 2
_EMBEDDING_RANGE = 8.0
"""The span of an embedding's stored values, in units of their root mean square. Few lie outside."""
_HOG_SIDE, _HOG_CELLS, _HOG_ORIENTATIONS = 48, 6, 8
_HOG_SHARPNESS, _HOG_NOISE, _HOG_LIMIT = 8, 0.5 / LEVELS, 16.0


class ClipFeatures(NamedTuple):
    """The features of a batch."""

    summaries: list[Tensor]
    """(B, F) for each of the layout's `summaries`."""
    static: Tensor
    """(B, T, C, H, W)."""
    motion: Tensor
    """(B, T, C, H, W)."""


class StaticFeatures(NamedTuple):
    """The features of frames, from 0 to 1."""

    maps: Tensor
    """(N, C, H, W)."""
    embeddings: Tensor | None = None
    """(N, D), if the backbone has an attention pool."""


@dataclass(frozen=True, slots=True)
class FeatureLayout:
    """The shapes of a clip's features with `features=coarse`.

    Attributes:
        static: that of the static maps, (T, C, H, W).
        motion: that of the motion maps.
        pools_places: whether the static summary is also the mean over the places. Histograms need their places.
    """

    summaries: ClassVar[tuple[str, ...]] = SUMMARIES
    static: tuple[int, ...]
    motion: tuple[int, ...]
    pools_places: bool

    @classmethod
    def create(cls, frames: int, size: int, backbone: BackboneShape | None) -> FeatureLayout:
        """The layout for a backbone, or for `compute_hog`."""
        channels = _HOG_ORIENTATIONS
        side = _HOG_CELLS
        if backbone:
            channels = backbone.channels(backbone.stages)
            side = math.ceil(size / backbone.stride(backbone.stages))
        static = (math.ceil(frames / STATIC_FRAME_STEP), channels, side, side)
        return cls(static, (frames, *HISTOGRAM_SHAPE), backbone is not None)

    @property
    def embeds(self) -> bool:
        """Whether `extract` needs the backbone's embeddings."""
        return False

    @property
    def static_frames(self) -> slice:
        """The frames that the static stream sees."""
        return slice(None, None, STATIC_FRAME_STEP)

    @property
    def motion_frames(self) -> slice:
        """The frame with which each time step of the motion maps begins."""
        return slice(None)

    @property
    def summary_sizes(self) -> list[int]:
        """The number of features in each of `summaries`."""
        return 2 * [self._static_summary_size] + 2 * [2 * math.prod(self.motion[1:])]

    @property
    def _static_summary_size(self) -> int:
        return self.static[1] if self.pools_places else math.prod(self.static[1:])

    @property
    def size(self) -> int:
        """The length of a clip's vector."""
        return sum(self.summary_sizes) + math.prod(self.static) + math.prod(self.motion)

    def unpack(self, vectors: Tensor) -> ClipFeatures:
        """Views of the features in vectors (B, size)."""
        shapes = [*((size,) for size in self.summary_sizes), self.static, self.motion]
        *summaries, static, motion = split_vector(vectors, shapes)
        return ClipFeatures(summaries, static, motion)

    def extract(self, clip: ClipViews, compute_static: Callable[[Tensor], StaticFeatures]) -> Tensor:
        """A clip's vector of bytes. `compute_static` takes frames (N, 3, S, S) from 0 to 1."""
        frames = torch.cat([view[self.static_frames] for view in (clip.whole, clip.region)]).permute(0, 3, 1, 2)
        static_summaries, static = self._describe_static(compute_static(frames))
        motion_summaries, motion = self._describe_motion(clip.histograms)
        parts = (static_summaries, motion_summaries, static, motion)
        return (torch.cat([part.flatten() for part in parts]).clamp(0, 1) * LEVELS).round().byte()

    def _describe_static(self, features: StaticFeatures) -> tuple[Tensor, Tensor]:
        """The summaries of both views, and the maps of the region."""
        maps = features.maps.unflatten(0, (2, -1))
        return maps.square().mean((1, 3, 4) if self.pools_places else 1).sqrt(), maps[1]

    def _describe_motion(self, histograms: Tensor) -> tuple[Tensor, Tensor]:
        """As `_describe_static`."""
        sizes = [maps.square().mean(1).sqrt() for maps in (histograms, histograms[:, 1:] - histograms[:, :-1])]
        return torch.stack(sizes, 1), histograms[1]


@dataclass(frozen=True, slots=True)
class FineLayout(FeatureLayout):
    """That of `features=fine`: more of the motion, and smaller static maps.

    Attributes:
        frames: those of the clip.
        embedding_size: that of the backbone's embedding, which is then the static summary; or 0.
    """

    summaries: ClassVar[tuple[str, ...]] = (
        *SUMMARIES,
        *("motion/frame/moments", "motion/region/moments", "motion/region/direction"),
    )
    frames: int
    embedding_size: int

    @classmethod
    def create(cls, frames: int, size: int, backbone: BackboneShape | None) -> FineLayout:
        _, channels, side, _ = FeatureLayout.create(frames, size, backbone).static
        side = min(side, _FINE_STATIC_SIDE) if backbone else side
        static = (len(range(frames)[_select_middles(frames)]), channels, side, side)
        motion = (math.ceil(frames / _FINE_FLOWS_A_STEP), *FINE_HISTOGRAM_SHAPE)
        return cls(static, motion, backbone is not None, frames, backbone.embedding_size if backbone else 0)

    @property
    def embeds(self) -> bool:
        return self.embedding_size > 0

    @property
    def static_frames(self) -> slice:
        return _select_middles(self.frames)

    @property
    def motion_frames(self) -> slice:
        return slice(None, None, _FINE_FLOWS_A_STEP)

    @property
    def summary_sizes(self) -> list[int]:
        static = self.embedding_size or self._static_summary_size
        grid = GRID_SIZE
        moments = MOMENTS_SIZE
        return [static, static, grid, grid, moments, moments, grid]

    def _describe_static(self, features: StaticFeatures) -> tuple[Tensor, Tensor]:
        summaries, maps = FeatureLayout._describe_static(self, features)
        if features.embeddings is not None:
            summaries = features.embeddings.unflatten(0, (2, -1)).mean(1)
        return summaries, average_cells(maps.square(), self.static[-1]).sqrt()

    def _describe_motion(self, histograms: Tensor) -> tuple[Tensor, Tensor]:
        whole, region = normalise(histograms)
        whole_grid, _ = summarise_grid(whole)
        region_grid, direction = summarise_grid(region)
        summaries = (whole_grid, region_grid, summarise_moments(whole), summarise_moments(region), direction)
        steps = torch.stack([maps.square().mean(0).sqrt() for maps in region.split(_FINE_FLOWS_A_STEP)])
        return torch.cat(summaries), steps / MAX_CONTRAST


def _select_middles(frames: int) -> slice:
    return slice(min(frames, _FINE_STATIC_STEP) // 2, None, _FINE_STATIC_STEP)


def describe_spikes(maps: dict[int, Tensor], backbone: Backbone, *, embeds: bool) -> StaticFeatures:
    """Static features from the numbers of spikes of a backbone's stages, with the embeddings if it `embeds`."""
    scaled = scale_spikes(maps, backbone.info)
    size = backbone.info.embedding_size
    if not embeds:
        return StaticFeatures(scaled)
    return StaticFeatures(scaled, 0.5 + backbone.embed(maps[backbone.info.stages]) * math.sqrt(size) / _EMBEDDING_RANGE)


def scale_spikes(maps: dict[int, Tensor], backbone: BackboneShape) -> Tensor:
    """Static maps from the numbers of spikes of a backbone's stages. The root keeps a few active channels small."""
    return (maps[backbone.stages] / backbone.max_spikes).sqrt()


def compute_hog(frames: Tensor) -> Tensor:
    """Static maps without a backbone: histograms of oriented gradients (Dalal and Triggs, CVPR 2005)."""
    grey = average_cells(frames.mean(1, keepdim=True), _HOG_SIDE)
    down, across = _differentiate(grey), _differentiate(grey.transpose(2, 3)).transpose(2, 3)
    angles = torch.arange(_HOG_ORIENTATIONS).view(-1, 1, 1) * (math.pi / _HOG_ORIENTATIONS)
    along = (across * angles.cos() + down * angles.sin()).abs()
    length = along.amax(1, keepdim=True)
    histograms = average_cells(length * (along / length.clamp_min(1e-9)) ** _HOG_SHARPNESS, _HOG_CELLS)
    contrast = histograms.mean((1, 2, 3), keepdim=True) + _HOG_NOISE
    return (histograms / (_HOG_LIMIT * contrast)).clamp_max(1).sqrt()


def _differentiate(images: Tensor) -> Tensor:
    """`torch.gradient` down the rows, which ONNX lacks."""
    first, last = images[:, :, 1:2] - images[:, :, :1], images[:, :, -1:] - images[:, :, -2:-1]
    return torch.cat([first, (images[:, :, 2:] - images[:, :, :-2]) / 2, last], 2)
